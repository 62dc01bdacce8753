"""Measures whether this Python's OpenSSL still has the weakness of decision 0076.

    python -m bench.slowkey

Prints the processor time that OpenSSL needs to decode one hostile certificate. An ordinary
certificate takes about a millisecond.
"""

from __future__ import annotations

import itertools
import ssl
import time

_SEQUENCE, _INTEGER, _BITS, _OCTETS, _OID, _UTC_TIME = 0x30, 0x02, 0x03, 0x04, 0x06, 0x17
_EC_PUBLIC_KEY = bytes.fromhex("2a8648ce3d0201")
_PRIME_FIELD = bytes.fromhex("2a8648ce3d0101")
_ECDSA_WITH_SHA256 = bytes.fromhex("2a8648ce3d040302")


def slow_certificate() -> bytes:
    """Return an unsigned certificate in DER whose key describes its own curve.

    The points are compressed, so decoding them takes a square root. The algorithm of Tonelli and
    Shanks needs a number of steps that grows with the square of the power of two in `prime - 1`.
    """
    prime = next(p for k in itertools.count(1, 2) if pow(3, (p := k * 2**640 + 1) - 1, p) == 1)
    size = (prime.bit_length() + 7) // 8
    # The curve is y^2 = x^3 + x + 1, and Euler's criterion finds a point on it.
    x = next(x for x in itertools.count(2) if pow(x**3 + x + 1, prime // 2, prime) == 1)
    point, one = b"\2" + x.to_bytes(size), _der(_OCTETS, (1).to_bytes(size))
    field = _der(_SEQUENCE, _der(_OID, _PRIME_FIELD), _integer(prime))
    curve = (_der(_SEQUENCE, one, one), _der(_OCTETS, point), _integer(prime), _integer(1))
    parameters = _der(_SEQUENCE, _integer(1), field, *curve)
    algorithm = _der(_SEQUENCE, _der(_OID, _EC_PUBLIC_KEY), parameters)
    key = _der(_SEQUENCE, algorithm, _der(_BITS, b"\0", point))
    signature, name = _der(_SEQUENCE, _der(_OID, _ECDSA_WITH_SHA256)), _der(_SEQUENCE)
    validity = _der(_SEQUENCE, 2 * _der(_UTC_TIME, b"260101000000Z"))
    content = _der(_SEQUENCE, _integer(1), signature, name, validity, name, key)
    return _der(_SEQUENCE, content, signature, _der(_BITS, b"\0"))


def _integer(value: int) -> bytes:
    return _der(_INTEGER, value.to_bytes(value.bit_length() // 8 + 1))


def _der(tag: int, *parts: bytes) -> bytes:
    body = b"".join(parts)
    length = bytes([len(body)]) if len(body) < 128 else b"\x82" + len(body).to_bytes(2)
    return bytes([tag]) + length + body


def main() -> None:
    """Print the version of OpenSSL and the seconds of five decodings."""
    certificate, seconds = slow_certificate(), []
    for _ in range(5):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        began = time.process_time()
        context.load_verify_locations(cadata=certificate)
        seconds.append(time.process_time() - began)
    print(f"{ssl.OPENSSL_VERSION}: {min(seconds):.3f} to {max(seconds):.3f} s")


if __name__ == "__main__":
    main()

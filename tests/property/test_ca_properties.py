"""Encoding and decoding, and invalid input, which must give a clear error and no traceback."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.ca import certificates, chains, external, keyfile, keys, pem, tokens, unlock
from swarmd.cluster.ca.certificates import new_key_and_csr
from swarmd.cluster.ca.chains import Subject, verify
from swarmd.cluster.ca.envelope import decryptor, secretbox
from swarmd.cluster.ca.errors import CAError, CannotDecrypt
from swarmd.cluster.ca.keyfile import KEK, KeyFile
from swarmd.cluster.ca.root import load_root, new_root
from swarmd.cluster.ca.tokens import join_token, parse_token
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.node.remotes import Remotes
from swarmd.node.statedir import NodeSettings, StateError, remotes_from_json, remotes_to_json
from tests.harness.ca.ca_kit import strip_headers

KEY_PEM = keys.to_pkcs8(keys.new_key())
ROOT = new_root(1_792_600_578.0, SeededEntropy(1))
CSR = new_key_and_csr()[1]
seeds = st.integers(0, 2**32)
some_bytes = st.binary(max_size=300)
key32 = st.binary(min_size=32, max_size=32)


@given(root_pem=some_bytes, seed=seeds, fips=st.booleans())
@example(root_pem=b"", seed=0, fips=False)
def test_tokens_round_trip(root_pem: bytes, seed: int, fips: bool) -> None:
    text = join_token(root_pem, SeededEntropy(seed), fips)
    token = parse_token(text)
    assert token.digest == tokens.root_hash(root_pem)
    assert (token.fips, len(text)) == (fips, 87 if fips else 85)
    assert text.endswith(token.secret) and text.isascii() and text == text.strip()


@given(text=st.text())
def test_any_text_is_a_token_or_refused_as_one(text: str) -> None:
    with suppress(CAError):
        parse_token(text)
    with suppress(CAError):
        unlock.parse_unlock_key(text)
    with suppress(CAError):
        unlock.parse_unlock_key(unlock.PREFIX + text)


@given(at=st.integers(0, 84), char=st.characters())
def test_a_token_with_one_character_changed(at: int, char: str) -> None:
    text = join_token(b"root", SeededEntropy(1))
    bent = text[:at] + char + text[at + 1 :]
    with suppress(CAError):
        assert len(parse_token(bent).digest) == 64
    assert tokens.same(text, bent) is (text == bent)


@given(key=some_bytes)
def test_unlock_keys_round_trip(key: bytes) -> None:
    assert unlock.parse_unlock_key(unlock.format_unlock_key(key)) == key


key_files = st.builds(
    KeyFile,
    key_pem=st.just(KEY_PEM),
    kek=st.builds(KEK, st.one_of(st.just(b""), key32), st.integers(0, 2**64 - 1)),
    dek=key32,
    pending_dek=st.one_of(st.just(b""), key32),
    needs_rotation=st.booleans(),
)


@settings(max_examples=50)
@given(file=key_files, seed=seeds)
def test_key_files_round_trip(file: KeyFile, seed: int) -> None:
    text = keyfile.write(file, SeededEntropy(seed))
    assert keyfile.read(text, file.kek.key) == file
    assert keyfile.is_locked(text) is bool(file.kek.key)
    assert strip_headers(text).count(b":") == 0
    assert text.count(b"-----") == 4 and text.endswith(b"-----\n")


@settings(max_examples=60)
@given(file=key_files, at=st.integers(0, 10_000), bit=st.integers(0, 7))
def test_damaged_key_files_are_told(file: KeyFile, at: int, bit: int) -> None:
    text = bytearray(keyfile.write(file, SeededEntropy(1)))
    text[at % len(text)] ^= 1 << bit
    with suppress(CAError):
        found = keyfile.read(bytes(text), file.kek.key)
        keys.load(found.key_pem)


labels = st.sampled_from(["CERTIFICATE", "PRIVATE KEY", "EC PARAMETERS", "X"])
headers = st.dictionaries(
    st.text("abcdef-", min_size=1), st.text("abcABC019/+= ").map(str.strip), max_size=4
)
blocks = st.builds(pem.PemBlock, labels, some_bytes, headers)


@given(found=st.lists(blocks, max_size=4))
def test_pem_round_trip(found: list[pem.PemBlock]) -> None:
    text = b"".join(pem.encode(block) for block in found)
    assert pem.decode(text) == (found, b"")
    assert pem.decode(text.replace(b"\n", b"\r\n"))[0] == found
    assert pem.normalize(b"junk\n" + text) == b"".join(
        pem.encode(pem.PemBlock(block.label, block.der)) for block in found
    )


@given(junk=some_bytes, at=st.integers(0, 600), cut=st.integers(0, 600))
def test_junk_where_certificates_and_requests_belong(junk: bytes, at: int, cut: int) -> None:
    for text in (junk, ROOT.pem[:at] + junk + ROOT.pem[at:], ROOT.pem[:cut]):
        with suppress(CAError):
            chains.parse(text)
        with suppress(CAError):
            load_root(text, 1_792_600_578.0)
        with suppress(CAError):
            verify(text, ROOT.pem, 1_792_600_578.0)
        with suppress(CAError):
            keys.load(text)
    for label in ("CERTIFICATE", "CERTIFICATE REQUEST", "PRIVATE KEY"):
        block = pem.encode(pem.PemBlock(label, junk))
        with suppress(CAError):
            chains.parse(block)
        with suppress(CAError):
            keys.load(block)
        with suppress(CAError):
            sign(block)


def sign(csr: bytes) -> bytes:
    return certificates.sign(
        ROOT,
        csr,
        Subject("n", "c", (WORKER_ROLE,)),
        now=1_792_600_578.0,
        entropy=SeededEntropy(1),
    )


LEAF = sign(CSR)


@settings(max_examples=400)
@given(at=st.integers(0, 10_000), bit=st.integers(0, 7))
def test_a_request_with_one_bit_changed_is_signed_for_its_key_or_refused(at: int, bit: int) -> None:
    der = bytearray(pem.first(CSR).der)
    der[at % len(der)] ^= 1 << bit
    with suppress(CAError):
        sign(pem.encode(pem.PemBlock("CERTIFICATE REQUEST", bytes(der))))


@pytest.mark.filterwarnings("ignore:Parsed a serial number which wasn't positive")
@settings(max_examples=400)
@given(at=st.integers(0, 10_000), bit=st.integers(0, 7))
def test_a_chain_with_one_bit_changed_is_refused(at: int, bit: int) -> None:
    """Every bit is signed, or part of the signature, or of its number of unused bits.

    A change of that number may be accepted if it only removes zeros: content and signature stay the
    same.
    """
    now = 1_792_600_578.0
    der = bytearray(pem.first(LEAF).der)
    der[at % len(der)] ^= 1 << bit
    text = pem.encode(pem.PemBlock("CERTIFICATE", bytes(der)))
    try:
        passed = verify(text, ROOT.pem, now).leaf
    except CAError:
        return
    real = verify(LEAF, ROOT.pem, now).leaf
    assert passed.tbs_certificate_bytes == real.tbs_certificate_bytes
    assert passed.signature == real.signature


@given(data=some_bytes, key=key32, other=key32, seed=seeds)
def test_sealed_records_round_trip(data: bytes, key: bytes, other: bytes, seed: int) -> None:
    sealed = secretbox(key, SeededEntropy(seed)).encrypt(data)
    assert decryptor(other, key).decrypt(sealed) == data
    if other != key:
        with suppress(CannotDecrypt):
            raise AssertionError(decryptor(other).decrypt(sealed))


@given(record=some_bytes, key=key32)
def test_any_bytes_are_a_record_or_refused_as_one(record: bytes, key: bytes) -> None:
    for opener in (decryptor(key), decryptor()):
        with suppress(CannotDecrypt):
            opener.decrypt(record)


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=20),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(
                ["success", "result", "certificate", "errors", "code", "message", "addr",
                 "node_id", "LocalAddr", "SubnetSize", "DefaultAddressPool", "JoinInProgress"]
            ),
            inner,
            max_size=4,
        )
    ),
)  # fmt: skip


@given(value=json_values, raw=some_bytes, status=st.sampled_from([200, 200, 500]))
def test_any_json_from_outside_is_understood_or_refused(
    value: object, raw: bytes, status: int
) -> None:
    for text in (json.dumps(value).encode(), raw):
        with suppress(CAError):
            assert isinstance(external.parse_response(status, text), bytes)
        with suppress(StateError):
            remotes_from_json(text)
        with suppress(StateError):
            NodeSettings.from_json(text)


addresses = st.text("0123456789.:abc", min_size=1, max_size=20)
remote_lists = st.lists(st.builds(Remote, st.text(max_size=8), addresses), unique=True)


@given(remotes=remote_lists)
def test_known_managers_round_trip(remotes: list[Remote]) -> None:
    assert remotes_from_json(remotes_to_json(remotes)) == sorted(remotes)


@given(
    remotes=remote_lists,
    weights=st.lists(st.tuples(st.integers(0, 5), st.integers(-999, 999)), max_size=30),
    seed=seeds,
)
def test_any_experience_leaves_a_choice(
    remotes: list[Remote], weights: list[tuple[int, int]], seed: int
) -> None:
    known = Remotes(remotes)
    for number, weight in weights:
        if remotes:
            known.observe_if_known(remotes[number % len(remotes)], weight)
    assert all(abs(weight) <= 256 for weight in known.weights().values())
    if remotes:
        assert known.select(SeededEntropy(seed)) in remotes


@given(
    settings_=st.builds(
        NodeSettings,
        local_addr=st.text(),
        advertise_addr=st.text(),
        default_address_pool=st.lists(st.text()).map(tuple),
        subnet_size=st.integers(0, 2**32 - 1),
        join_in_progress=st.booleans(),
    )
)
def test_settings_round_trip(settings_: NodeSettings) -> None:
    assert NodeSettings.from_json(settings_.to_json()) == settings_

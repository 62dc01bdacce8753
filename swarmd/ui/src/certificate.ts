// Read from when and until when a certificate is valid.

/** The time in which a certificate is valid, in milliseconds. */
export interface Validity {
  readonly start: number;
  readonly end: number;
}

/** Return the validity of the first certificate in a PEM text, or null if it is unreadable. */
export function validity(pem: string): Validity | null {
  const body = /-----BEGIN CERTIFICATE-----([^-]+)-----END/.exec(pem)?.[1];
  if (body === undefined) return null;
  try {
    return read(atob(body));
  } catch {
    return null;
  }
}

interface Element {
  readonly tag: number;
  readonly start: number;
  readonly end: number;
}

/** Read one DER element at `at`. Its length has one byte, or up to four after their number. */
function element(data: string, at: number): Element {
  const tag = data.charCodeAt(at);
  let length = data.charCodeAt(at + 1);
  let start = at + 2;
  if (length > 0x80) {
    const size = length & 0x7f;
    length = 0;
    for (const byte of data.slice(start, start + size)) length = length * 256 + byte.charCodeAt(0);
    start += size;
  }
  return { tag, start, end: start + length };
}

function read(data: string): Validity | null {
  const signed = element(data, element(data, 0).start);
  let field = element(data, signed.start);
  if (field.tag === 0xa0) field = element(data, field.end); // the version, which may be missing
  const algorithm = element(data, field.end);
  const issuer = element(data, algorithm.end);
  const first = element(data, element(data, issuer.end).start);
  const [start, end] = [time(data, first), time(data, element(data, first.end))];
  return start && end ? { start, end } : null;
}

function time(data: string, { tag, start, end }: Element): number {
  const digits = data.slice(start, end);
  // Years have two digits in a UTCTime and four in a GeneralizedTime.
  const century = Number(digits.slice(0, 2)) < 50 ? "20" : "19";
  const full = tag === 0x17 ? century + digits : digits;
  const [, year, month, day, hour, minute, second] =
    /^(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\d)Z$/.exec(full) ?? [];
  return Date.parse(`${year}-${month}-${day}T${hour}:${minute}:${second}Z`) || 0;
}

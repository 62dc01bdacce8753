// Turn numbers, times and foreign text into words for people.

const HIDDEN =
  /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff]/g;
const COLOURS = /\u001b\[[0-9;:]*[A-Za-z]/g;

/** Show characters that are invisible or turn the direction of text by their number. */
export function harmless(text: string): string {
  return text.replace(HIDDEN, (character) => {
    const code = character.charCodeAt(0);
    if (code < 0x20) return String.fromCharCode(0x2400 + code);
    return `<U+${code.toString(16).toUpperCase().padStart(4, "0")}>`;
  });
}

/** Remove the terminal's colour codes from a line of a log. */
export function plainLine(text: string): string {
  return text.replace(COLOURS, "").replace(/\r$/, "");
}

/** Return "1 node" or "3 nodes". */
export function count(number: number, one: string, many = `${one}s`): string {
  return `${number} ${number === 1 ? one : many}`;
}

/** Return "a", "a and b", "a, b and 3 more". */
export function list(names: readonly string[], most = 3): string {
  const first = names.slice(0, most);
  const rest = names.length - first.length;
  if (rest > 0) return `${first.join(", ")} and ${rest} more`;
  const last = first.pop() ?? "";
  return first.length > 0 ? `${first.join(", ")} and ${last}` : last;
}

const STEPS: readonly (readonly [number, string])[] = [
  [365 * 86400, "year"],
  [30 * 86400, "month"],
  [86400, "day"],
  [3600, "hour"],
  [60, "minute"],
];

/** Return a span of time in its largest fitting unit: "3 minutes". */
export function span(milliseconds: number): string {
  const seconds = Math.max(0, Math.round(milliseconds / 1000));
  for (const [size, unit] of STEPS) {
    if (seconds >= 2 * size || (size >= 86400 && seconds >= size)) {
      return count(Math.floor(seconds / size), unit);
    }
  }
  return count(seconds, "second");
}

/** Return "3 minutes ago", or an empty text for an unknown time. */
export function ago(then: number, now: number): string {
  if (then <= 0) return "";
  return now - then < 2000 ? "just now" : `${span(now - then)} ago`;
}

const two = (number: number): string => String(number).padStart(2, "0");

/** Return the local time of day with seconds. Other days are named. */
export function clock(then: number, now: number): string {
  const date = new Date(then);
  const time = `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`;
  return new Date(now).toDateString() === date.toDateString() ? time : `${day(then)} ${time}`;
}

/** Return the local date as 2026-03-01. */
export function day(then: number): string {
  const date = new Date(then);
  return `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())}`;
}

const short = (number: number): string =>
  number >= 100 ? String(Math.round(number)) : String(Math.round(number * 10) / 10);

/** Return bytes in binary units: "1.5 GiB". */
export function bytes(number: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let at = 0;
  let size = number;
  while (size >= 1024 && at < units.length - 1) {
    size /= 1024;
    at += 1;
  }
  return `${short(size)} ${units[at]}`;
}

/** Return CPUs from a billionth of one. */
export function cpus(nanos: number): string {
  return short(nanos / 1e9);
}

/** Leave out the digest and, for a long name, the registry of an image. */
export function image(name: string): string {
  return name.replace(/@sha256:[0-9a-f]+$/, "");
}

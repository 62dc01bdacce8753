"""The shell scripts that read and write a volume, and what their messages mean. There is no I/O.

`volumehelper` runs a script in the volume's directory. No text of a peer or an archive becomes part
of a script. See docs/design/volume-transfers.md.
"""

from __future__ import annotations

import re

from msgspec import Struct
from msgspec.structs import replace

from swarmd.cluster.model.transfers import LEFT_OUT_MAX
from swarmd.worker.engine.base import TaskFailed

LINE_LENGTH_MAX = 200
ERRORS_MAX = 2
TAR_RECORD_BYTES = 64 << 10
# The directory, beside a volume's `_data`, into which the archive that replaces it is extracted.
STAGING = "_import"

# Without MKNOD and SYS_ADMIN, a hostile peer can make no device and cannot leave the container.
_READER = ("DAC_OVERRIDE",)
_WRITER = (*_READER, "CHOWN", "FOWNER", "FSETID", "SETFCAP")


class Script(Struct, frozen=True):
    """A script, its rights, and how it is judged.

    It has succeeded if its exit code is in `codes`, and each line of its stderr fully matches
    `harmless` or a key of `left_out`, whose values are templates for `re.Match.expand`. The code
    alone is not enough, since tar only warns of an attribute that it has lost.
    """

    text: str
    capabilities: tuple[str, ...] = _READER
    has_host_ids: bool = False  # It works on the engine's directories, outside a user namespace.
    host_files: tuple[str, ...] = ()  # which it may read
    codes: tuple[int, ...] = (0,)
    harmless: str = ""
    left_out: dict[str, str] = {}

    @property
    def writes(self) -> bool:
        """True if the script needs a writable mount."""
        return "CHOWN" in self.capabilities


class Report:
    """Judges the stderr of a script, in bounded memory."""

    def __init__(self, script: Script) -> None:
        self._script = script
        self._rest = b""
        self._errors: list[str] = []
        self._left_out: list[str] = []

    def feed(self, piece: bytes) -> None:
        """Take the next piece of stderr."""
        *lines, rest = (self._rest + piece).split(b"\n")
        self._rest = rest[-(64 << 10) :]
        for line in filter(None, lines):
            self._judge(line.decode(errors="replace"))

    def finish(self, code: int) -> list[str]:
        """Return the first things that the script has left out. Raises `TaskFailed`."""
        self.feed(b"\n")
        if self._errors or code not in self._script.codes:
            raise TaskFailed("; ".join(self._errors) or f"copying has ended with code {code}")
        return self._left_out

    def _judge(self, line: str) -> None:
        for pattern, template in self._script.left_out.items():
            if found := re.fullmatch(pattern, line):
                _add(self._left_out, found.expand(template), LEFT_OUT_MAX + 1)
                return
        if not re.fullmatch(self._script.harmless, line):
            _add(self._errors, line, ERRORS_MAX)


def _add(lines: list[str], line: str, count_max: int) -> None:
    half = LINE_LENGTH_MAX // 2 - 2
    line = line if len(line) <= LINE_LENGTH_MAX else f"{line[:half]}...{line[-half:]}"
    if len(lines) < count_max and line not in lines:
        lines.append(line)


# Prints the bytes in use, and names what the other scripts do not even see. Listing `trusted.*`
# needs SYS_ADMIN, so this script gets no input. Unreadable files are reported when they are copied.
SURVEY = Script(
    r"""
need getfattr attr
du --summarize --block-size=1 . 2>/dev/null | cut -f1
getfattr --recursive --physical --no-dereference --match='^(trusted|security)\.' . 2>/dev/null |
  sed -nE '/^# file: /{h;d}; /^(security\.(capability|selinux))?$/d; G; s/\n# file:/ of/
           s/^/the attribute /p' >&2
find . \( -type f -o -type d \) -exec lsattr -d {} + 2>/dev/null |
  sed -nE 's/^[-A-Za-z]*([iaCF])[-A-Za-z]* \.\/?/the chattr flag \1 of .\//p' >&2
""",
    (*_READER, "SYS_ADMIN"),
    left_out={r"the (?!host lacks).*": r"\g<0>"},
)

# The second X includes the attributes that rsync's own --fake-super has written. Compression keeps
# holes from being sent as zeros.
_RSYNC = "-rlptgoHAXXSz --specials --numeric-ids --inplace --compress-level=1"
# Incremental recursion would create a directory before it sets the sticky bit; see `receive`.
_FINAL = "--checksum --no-inc-recursive"
_ATTRIBUTES = "-f '+x security.capability' -f '-x security.*' -f '-x system.*' -f '-x trusted.*'"
# rsync's exit code reports every failure. Its lines with an error number say what has failed.
_NO_ERRNO = r"(?!the host lacks|(?:chmod|find|sync): |.* \(\d+\)$|.*overflow).*|.* \((32|104)\)"
# Errors that result from a file that is deleted, truncated or replaced while it is read.
_CHANGED_ERRNO = r".* \((2|6|20|21|22|34|40|61)\)"
_RSYNC_PARTIAL = (23, 24)


def send(*, is_final: bool) -> Script:
    """Return the source's half of a pass. The peer cannot choose the options."""
    # `-e` has the features of the protocol, as a client of version 3.2 or newer announces them.
    options = f"{_RSYNC} {_FINAL * is_final} -e.iLsfxCIvu"
    return _pass(f"exec rsync --server --sender {options} . ./", _READER, is_final)


def receive(*, is_final: bool) -> Script:
    """Return the target's half of a pass, which ends with the data on disk."""
    # rsync never separates two names of a file, so `find` leaves only one name of each. It also
    # empties the owning group's ACL entry when it sets a sticky bit or clears a set-ID bit, so the
    # old files get modes from which neither is needed. The "remote shell" connects rsync to this
    # script's own input and output.
    text = f"""
find . -type d -exec chmod +t {{}} + -o -links +1 -delete -o -perm /6000 -exec chmod ug-s {{}} +
rsync {_RSYNC} {_FINAL * is_final} {_ATTRIBUTES} --delete --modify-window=-1 --blocking-io \\
  --rsh="sh -c 'exec 5<&0; cat <&5 >&4 & exec cat <&3'" source:./ ./ 3<&0 4>&1 >&2 || code=$?
sync --file-system .
exit ${{code:-0}}
"""
    devices = {r'skipping non-regular file "(.*)"': r"the device \1"}
    return replace(_pass(text, _WRITER, is_final), left_out=devices)


def _pass(text: str, capabilities: tuple[str, ...], is_final: bool) -> Script:
    final = Script(f"need rsync rsync\n{text}", capabilities, harmless=_NO_ERRNO)
    if is_final:
        return final
    return replace(final, codes=(0, *_RSYNC_PARTIAL), harmless=f"{_NO_ERRNO}|{_CHANGED_ERRNO}")


_TAR = (
    f"tar --file=- --record-size={TAR_RECORD_BYTES} --numeric-owner --acls --xattrs "
    "--xattrs-include='*' --xattrs-exclude=security.selinux --xattrs-exclude='system.posix_acl_*'"
)
_TAR_CHANGED = (
    r"tar: .*: (file changed as we read it|File removed before we read it"
    r"|File shrank by \d+ bytes?; padding with zeros|Warning: .*: No such file or directory)"
)
# An export names what it leaves out before its first byte, so this also finds what tar cannot keep.
SURVEY_FOR_EXPORT = replace(
    SURVEY,
    text=rf"""{SURVEY.text}
find . -type s -printf 'the socket %P\0' -o -type p -links +1 \
  -printf 'the hard links of the pipe %P\0' 2>/dev/null | tr '\n\0' '?\n' >&2
""",
)


def export(*, is_in_use: bool) -> Script:
    """Return the script that prints an archive. Files may change only in a volume that is used."""
    options = "--format=posix --pax-option=delete=atime,delete=ctime --warning=no-file-ignored"
    script = Script(f"exec {_TAR} --create --sparse {options} .")
    return replace(script, codes=(0, 1), harmless=_TAR_CHANGED) if is_in_use else script


# tar's code is 2 also if it has only left out a device. After a full disk the script frees the
# space, because the engine could not start another container for that. `cat` waits until swarmd
# has checked the end of the archive.
EXTRACT = Script(
    f"""
{_TAR} --extract --read-full-records --same-owner --same-permissions --delay-directory-restore \\
  --warning=no-timestamp --warning=no-unknown-keyword || code=$?
if [ "${{code:-}}" ] && [ "$(stat --file-system --format=%a .)" -lt 4096 ]; then
  find . -mindepth 1 -delete; exit 1
fi
cat >/dev/null
sync --file-system .
exit ${{code:-0}}
""",
    _WRITER,
    host_files=("/etc/passwd", "/etc/group"),  # Archives of other origin have names in their ACLs.
    codes=(0, 2),
    harmless="tar: Exiting with failure status due to previous errors",
    left_out={
        r"tar: (.*): Cannot mknod: Operation not permitted": r"the device \1",
        r"tar: \w+: Cannot set '(?!user\.|security\.capability')([^']*)' extended attribute for "
        r"file '(.*)': Operation not (?:permitted|supported)": r"the attribute \1 of \2",
    },
)

# The last three scripts run in the engine's directory of one volume, which contains `_data`.
_UNDO_HALF_SWAP = f"if [ -d _replaced -a -d {STAGING} ]; then mv -T _replaced _data; fi; sync ."
STAGE = Script(
    f"""
{_UNDO_HALF_SWAP}
if [ -L _data ] || mountpoint -q _data; then
  echo "the volume's directory is a link or a mount point, and cannot be replaced" >&2; exit 1
fi
rm -rf --one-file-system _replaced {STAGING}
mkdir {STAGING}; chown --reference=_data {STAGING}; chmod --reference=_data {STAGING}
""",
    _WRITER,
    has_host_ids=True,
)
# Ends a replacement that has stopped at any point. The old data stays unless the new is in place.
# Old files that cannot be deleted must not keep tasks from the new ones. `STAGE` reports them.
SETTLE = replace(
    STAGE,
    text=f"""
{_UNDO_HALF_SWAP}
rm -rf --one-file-system _replaced {STAGING} 2>/dev/null || true
""",
)
SWAP = replace(STAGE, text=f"mv -T _data _replaced; mv -T {STAGING} _data; sync .")

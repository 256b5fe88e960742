"""The sentences of the manual that allow more than one result. A test finds each in its page."""

from enum import Enum

SEMANTICS = "reference/semantics.md"
CALLS = "reference/system-calls.md"
GATEWAY = "reference/s3-api.md"
PROBLEMS = "reference/known-problems.md"
VOLUMES = "optional/volumes.md"
VOLUME_RULES = "reference/volumes.md"


class Allowance(Enum):
    # Files that are open while another host changes them.
    OLD_VERSION_IS_GONE = SEMANTICS, "the old version as far as it is cached, and then gets `ESTALE`"
    DELETED_VERSION_IS_GONE = SEMANTICS, "as far as it is cached, and then gets `ESTALE` or `ENOENT`"
    FOLLOWS_GROWTH = SEMANTICS, "and the new file begins with those bytes"
    ONLY_OTHERS_ANNOUNCE = SEMANTICS, "Another client of the cluster has written only beyond the old end"
    FOLLOWS_LOCKED_FILE = CALLS, "follows what other hosts write in place also between locks"
    OWN_LINES_MOVE = SEMANTICS, "it sees that host's new lines right behind the version that the host knows"
    WRITER_KEEPS_ATTRIBUTES = (
        SEMANTICS,
        "While the file has unsent changes, its host shows the attributes that it last saw",
    )
    OWN_DATA_OR_THEIRS = SEMANTICS, "it sees written data at once, through any descriptor or mapping"
    OLD_VERSION_IS_ANOTHER_CLIENT = SEMANTICS, "counts as another client until its next upload"
    NOBODY_HAS_HEARD = SEMANTICS, "if neither the mount's process nor any running cache node remembers it"
    FILE_IN_DOUBT = SEMANTICS, "are uploaded if the store still has the version that was opened or last uploaded"
    NAME_HAD_ANOTHER_FILE = SEMANTICS, "it is stored unless its host has found another file under the name by then"
    NOTHING_TO_KEEP = SEMANTICS, "A new file without bytes has nothing to keep, and is dropped in place of that failure"
    UPLOAD_HAS_CONDITION = SEMANTICS, "An upload replaces only the version that its host has seen"
    SAVE_REPLACES = SEMANTICS, "its program now closes, syncs or renames it for the first time"
    RANGES_ARE_MERGED = SEMANTICS, "the written ranges are laid over the other version"
    OVERLAP_IS_NOT_SEEN = SEMANTICS, "An overlap is found by comparing with the old bytes"
    WRITER_MOVES_ON = SEMANTICS, "So does one that the host [writes in place, or maps for writing]"
    VERSION_IS_ETAG = SEMANTICS, "its ETag, or else its version id"
    EXTENSION_CUTS_NOTHING = CALLS, "A truncation that has made the file longer on its host cuts off nothing"
    EMPTYING_COMES_LATER = SEMANTICS, "An `open` or `truncate` that empties the file then counts as the later call"
    RENAME_HIDES_APPEND = PROBLEMS, "you keep the version from before that append"
    LOCK_COVERS_ONE_INODE = PROBLEMS, "the lock does not cover the first descriptor"
    NEW_FILE_IS_NOT_STORED = SEMANTICS, "Other hosts cannot see a new file before its first upload"
    TIME_IS_REFUSED = CALLS, "has neither made nor written the file"
    PREFIX_DISAPPEARS = GATEWAY, "a prefix disappears with its last object"

    # The moment of an upload.
    ANY_CLOSE_UPLOADS = CALLS, "A `close` uploads a file only if its process has opened the file or written to it"
    ANY_FSYNC_UPLOADS = SEMANTICS, "or `fsync` on any descriptor of the file"
    RENAME_UPLOADS = SEMANTICS, "It never drops data for which `close`, `fsync` or `rename` has succeeded"
    LOCK_UPLOADS = CALLS, "Before the lock passes on, the store gets everything that was written to the locked file"
    APPENDS_UNDER_LOCK = CALLS, "is stored before the lock ends or changes"
    APPENDER_UPLOADS = SEMANTICS, "is also uploaded when a program on its mount opens the file to append"
    LOG_UPLOADS = SEMANTICS, "is uploaded every `--log-interval` while it changes"
    MAPPING_ENDS = SEMANTICS, "is uploaded when the mapping ends"
    ATTRIBUTES_ARE_STAGED = SEMANTICS, "New attributes of a file with staged data are stored with that data"
    TRUNCATE_IS_STAGED = SEMANTICS, "unless the file is open for writing on this mount"
    FAILED_UPLOAD_COUNTS = SEMANTICS, "though after a timeout or a takeover it may have the new one"
    AFTER_A_FAILURE = SEMANTICS, "the file has to be opened again"

    # Appends.
    APPENDS_FOLLOW_PATH = SEMANTICS, "Each upload puts the host's new bytes at the end of the file that the path has"
    EQUAL_BYTES_KEPT_ONCE = SEMANTICS, "another host has put exactly the same bytes at the same place"
    PLACE_IS_UNKNOWN = SEMANTICS, "If a host cannot tell where its bytes belong"

    # Locks.
    LOCK_ENDS_LATE = CALLS, "A lock ends** when its file is closed or its process dies"
    LOCK_STAYS_AT_PATH = CALLS, "A cluster lock belongs to a path"
    LEASE_HAS_ENDED = CALLS, "If the mount dies or loses all coordinators, its locks end after a lease"
    LOST_LOCK_STOPS_WRITES = CALLS, "A mount that has lost a lock stops the program from writing on"
    NO_COORDINATOR = CALLS, "While no coordinator answers**, new locks fail with `ENOLCK`"

    # Volumes.
    VOLUME_FLUSHES = VOLUMES, "Open files are also stored about every 5 s"
    VOLUME_READ_MIXES = VOLUMES, "A read during another host's flush can return a mix of old and new bytes"
    VOLUME_APPENDS_COLLIDE = VOLUMES, "Two hosts that append to a file can overwrite each other's data"
    VOLUME_SESSION_ENDS = VOLUME_RULES, "counts as dead, and the blocks of its unfinished writes are deleted"

    # After these, the model stops comparing. Hosts must still agree with the store at rest.
    RENAME_IS_NOT_ATOMIC = CALLS, "it copies all objects and then deletes the old ones"
    RMDIR_IS_NOT_ATOMIC = CALLS, "If another host adds an entry while `rmdir` runs, both calls can succeed"
    DIRECTORY_HIDES_FILE = CALLS, "only the directory `a`. It hides the object `a`"
    CHANGED_OUTSIDE = SEMANTICS, "By default, you see it after a time to live (TTL) of one second"
    MAPPINGS_WRITE_PAGES = SEMANTICS, "Data that you write through `mmap`"
    ONLY_HOLDERS_MAPPINGS = CALLS, "Writes through a mapping count only if the holder has made them"
    OPEN_DIRECTORY = SEMANTICS, "A descriptor of a directory stays with its path"

    def __init__(self, page: str, sentence: str) -> None:
        self.page = page
        self.sentence = sentence

//! The limits of the system, with their units.
//!
//! A peer that exceeds a limit is disconnected. A user's request that exceeds a limit is refused
//! with an error that names the limit.

use crate::time::Span;

// Names and texts.

/// Maximum bytes in the name of a site, process or project. Any DNS label fits.
pub const NAME_BYTES_MAX: usize = 64;
/// Bytes of a host's name; POSIX's `HOST_NAME_MAX`, and more than DNS allows.
pub const HOST_BYTES_MAX: usize = 255;
/// Bytes of a relative path; half of Linux's `PATH_MAX`, so that a state directory fits before it.
pub const PATH_BYTES_MAX: usize = 2_048;
/// Maximum bytes in a URL. Every server accepts this length.
pub const URL_BYTES_MAX: usize = 2_048;
/// Maximum bytes in one path component: Linux's `NAME_MAX`. No file system can store a longer name,
/// so it must not be reported as a disk fault.
pub const PART_BYTES_MAX: usize = 255;
/// Maximum bytes in a task's program and arguments. With the usual stack limit, Linux passes at
/// most 2 MiB to a program, but a shell can read a longer command from a file.
pub const WORDS_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes in one argument on Linux, including its NUL. Listings and wire version 9 apply
/// this limit to the whole command line.
pub const WORD_BYTES_MAX: usize = 128 << 10;
/// Maximum bytes in the name or value of an environment variable, or in a human-readable message.
pub const TEXT_BYTES_MAX: usize = 32 << 10;

// One task.

/// Tasks and outputs for which one task waits.
pub const PREDECESSORS_MAX: usize = 100_000;
/// Input or output files of one task or template.
pub const FILES_PER_TASK_MAX: usize = 4_096;
/// Maximum number of outputs that are returned as separate files. Above this, small outputs are
/// packed into archives.
pub const SEPARATE_FILES_MAX: usize = 256;
/// Maximum number of large inputs, or of outputs, that a task lists by name. Further files are
/// packed into archives, which use the rest of [`FILES_PER_TASK_MAX`].
pub const LISTED_FILES_MAX: usize = 3_072;
/// Maximum total bytes in the names of listed files. The names and digests stay below
/// [`BODY_BYTES_MAX`].
pub const LISTED_BYTES_MAX: usize = 256 << 10;
/// Maximum bytes in the names and destinations of a task's outputs that go to site storage. The
/// outcome repeats them.
pub const DESTINATIONS_BYTES_MAX: usize = 16 << 10;
/// Maximum number of tasks whose outputs are being written to one site concurrently. The master
/// relays no further outputs meanwhile.
pub const WRITING_TASKS_MAX: usize = 32;
/// How often writing a file to site storage may fail before the task fails. The retry delays add up
/// to a minute.
pub const WRITE_TRIES_MAX: u32 = 6;
/// Environment entries of one template.
pub const ENVIRONMENT_MAX: usize = 1_024;
/// Maximum number of resource limits that an in-place task inherits; Linux has 16.
pub const PROCESS_LIMITS_MAX: usize = 32;
/// Preferred hosts of one template.
pub const PREFERRED_MAX: usize = 64;
/// Maximum bytes from the end of stdout or stderr that an outcome includes. Longer streams are
/// transferred as files.
pub const TAIL_BYTES_MAX: usize = 4 << 10;
/// Names of killed processes in one result.
pub const KILLED_PROCESSES_MAX: usize = 4;
/// The size of stdout or stderr at which a task is killed if the disk has less than this amount
/// free. Workers of earlier releases kill the task regardless of free space.
pub const STREAM_BYTES_MAX: u64 = 1 << 30;
/// Bytes of outputs after which an attempt fails.
pub const OUTPUT_BYTES_MAX: u64 = 1 << 40;
/// Maximum size of an input or output file. Realistic sums of file sizes stay far below 2^64.
pub const FILE_BYTES_MAX: u64 = OUTPUT_BYTES_MAX;
/// The number of lost attempts (worker gone, link lost, ...) after which a task fails.
pub const LOSSES_PER_TASK_MAX: u32 = 100;

/// A task fails once the disks of this many children of one parent have proved too small for it.
pub const DISKS_TRIED_MAX: usize = 8;

/// How long a task that fits no child's disk waits for another child to connect.
pub const LARGER_DISK_GRACE: Span = Span::secs(15);

/// Maximum bytes of stdout and stderr of unsent outcomes that a master holds in memory. The excess
/// is spilled to its store.
pub const UNSENT_STREAM_BYTES_MAX: usize = 512 << 10;

/// The time after which a foreman with a full disk drops the site outputs of an absent master.
pub const ABSENT_MASTER_GRACE: Span = Span::secs(7 * 24 * 3_600);

// Frames and links.

/// A task is killed if its sandbox has more files and directories than this. Removing a million
/// takes seconds.
pub const SANDBOX_FILES_MAX: u64 = 1 << 20;
/// A task is killed if it has more processes than this, which exceeds the hardware threads of
/// current hosts.
pub const PROCESSES_MAX: u64 = 4_096;
/// Bytes of one frame's payload: about 10 000 small tasks; bounds what a reader ever holds for a link.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes in a batch of tasks or in one report. Leaves space for the rest of the frame.
pub const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX - (64 << 10);
/// Bytes of one task with its template and the outputs that it has received. It fits a record of a
/// journal. Beyond [`BODY_BYTES_MAX`], a task has a frame to itself and needs wire version 10.
pub const TASK_BYTES_MAX: usize = 15 << 20;
/// Bytes of a frame that carries tasks.
pub const TASK_FRAME_BYTES_MAX: usize = TASK_BYTES_MAX + FRAME_BYTES_MAX;
/// Elements of any sequence in a frame.
pub const BATCH_MAX: usize = 4_096;
/// Bytes waiting to be sent on one link before the link is closed as too slow.
pub const LINK_QUEUE_BYTES_MAX: usize = 64 << 20;
/// Templates a child keeps per master.
pub const TEMPLATES_PER_MASTER_MAX: usize = 65_536;
/// Kinds of worker shape in an offer; more are folded into the nearest smaller one.
pub const SHAPES_MAX: usize = 256;
/// The default disk of a worker. It is not reserved.
pub const WORKER_DISK_BYTES: u64 = 100 << 30;
/// Counted resources of a task, a worker or a project.
pub const COUNTED_MAX: usize = 16;
/// Different workers with counted resources in an offer.
pub const COUNTED_WORKERS_MAX: usize = 128;
/// The latest jobs whose workers are described to pools.
pub const WORKER_SAMPLES_MAX: usize = 32;
/// Notes of pools in a frame.
pub const POOL_NOTES_MAX: usize = 32;
/// Maximum bytes in one note of a pool.
pub const POOL_NOTE_BYTES_MAX: usize = 1 << 10;
/// Maximum bytes in a task's required features, as reported to the pools that start workers for it.
pub const FEATURES_BYTES_MAX: usize = 1 << 10;
/// Bytes of the workers' features in an offer.
pub const OFFERED_FEATURES_BYTES_MAX: usize = 256 << 10;
/// Workers of one shape in an offer; fifty times the children of one parent, for foremen of foremen.
pub const WORKERS_PER_SHAPE_MAX: u32 = 1_000_000;
/// Children of one parent.
pub const CHILDREN_MAX: usize = 20_000;
/// Inputs that a process handles in one turn of its loop, before it writes and sends.
pub const INPUTS_PER_TURN_MAX: usize = 256;
/// The shortest round trip of a distant peer. Campuses span a millisecond or two.
pub const DISTANT_RTT_MIN: Span = Span::millis(5);
/// Bytes of files that any connection may have in flight: 13 Gbit/s across a campus.
pub const WINDOW_BYTES_MIN: u64 = 8 << 20;
/// The largest flow-control window of a connection: enough for 10 Gbit/s over a round trip of 200
/// ms.
pub const WINDOW_BYTES_MAX: u64 = 256 << 20;
/// The total by which all windows of a process may exceed [`WINDOW_BYTES_MIN`]: enough for one
/// connection with the largest window in both directions.
pub const WINDOW_BUDGET_BYTES: u64 = 2 * WINDOW_BYTES_MAX;
/// Digests asked for in one bulk request.
pub const DIGESTS_PER_REQUEST_MAX: usize = 1_024;
/// Maximum number of ranges of chunk groups in one bulk request. A partly received file has few
/// gaps.
pub const PARTS_PER_REQUEST_MAX: usize = 64;
/// Files of at least this size are first sought at other workers of the site or at their source
/// URL. The parent can send a smaller file faster than another source can be found.
pub const PEER_FETCH_BYTES_MIN: u64 = 8 << 20;
/// The largest file that is pushed to a distant master or foreman without a request. At 100 Mbit/s,
/// an unnecessary push costs 5 ms.
pub const PUSHED_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of peer workers to which a worker is referred for a large file. If none of them
/// serves the file, the worker fetches it from its parent.
pub const SITE_PEERS_MAX: usize = 3;

// Leases.

/// Work that a child may prefetch beyond what it can run at once: long enough to cover any round trip, short enough that
/// another child never waits long for it.
pub const PREFETCH_MAX: Span = Span::secs(2);
/// Prefetched tasks per slot, however short they are.
pub const PREFETCH_PER_SLOT_MAX: u32 = 8_192;
/// Maximum number of leases that one child holds.
pub const LEASES_PER_CHILD_MAX: u32 = 65_536;
/// Steps of a chain that a site holds beyond the one that runs (F8), however long they take.
pub const DEPTH_AHEAD_MAX: usize = 32;
/// Open predecessors of a task that is leased ahead.
pub const PREDECESSORS_AHEAD_MAX: usize = 64;
/// Leases ahead for each slot of a site: a chain with three side branches at each step.
pub const LEASES_AHEAD_PER_SLOT_MAX: usize = 4 * DEPTH_AHEAD_MAX;
/// Bytes of the descriptions of a site's leases ahead: a quarter of what may wait on its link.
pub const LEASES_AHEAD_BYTES_MAX: usize = LINK_QUEUE_BYTES_MAX / 4;
/// Tasks in the reserves of one master, at all sites together.
pub const RESERVED_TASKS_MAX: usize = 100_000;
/// Tasks in a reserve for each slot of its site, while their run time is unknown.
pub const RESERVED_PER_SLOT_UNMEASURED: u64 = 32;
/// Bytes of the task descriptions in one reserve: a quarter of what may wait on the site's link.
pub const RESERVE_BYTES_MAX: usize = LINK_QUEUE_BYTES_MAX / 4;
/// Bytes of the description of one task in a reserve, with its template.
pub const RESERVED_TASK_BYTES_MAX: usize = BODY_BYTES_MAX / 2;
/// The time from the last contact with a master until a site drops that master's reserve.
pub const RESERVE_LIFETIME: Span = Span::secs(24 * 3_600);
/// How often a site restarts a task that has lost its worker while the master is away.
pub const SITE_RESTARTS_MAX: usize = 2;
/// Placements of one call of the scheduler.
pub const PLACEMENTS_PER_CALL_MAX: usize = 1_024;
/// The time that a report waits for others while the sender has more work: at thousands of tasks a second this saves most
/// frames, packets and commits, and a parent whose children have prefetched work does not need the report sooner.
pub const LINGER: Span = Span::millis(5);
/// The number of reports within [`LINGER`] at which the delay grows to `LINGER_MAX`: 800 a second.
pub const LINGER_BATCH_MIN: usize = 4;
/// The batching delay at high report rates. Each hop then needs a quarter of the commits and
/// packets that [`LINGER`] would cost; decision 0004 has the benchmarks.
pub const LINGER_MAX: Span = Span::millis(20);
/// The longest time for which a site with waiting leases holds a result, so that several share a
/// frame and the master's sync.
pub const SITE_LINGER_MAX: Span = Span::millis(250);
/// The time after which a master deletes a file that nothing refers to: the next submit often has
/// the same inputs.
pub const UNNEEDED_GRACE: Span = Span::secs(60);
/// How long a master keeps an uploaded file whose submit has not arrived. The user may still be
/// uploading other files.
pub const ANNOUNCED_GRACE: Span = Span::secs(24 * 3_600);
/// The unit in which caches count the size of a file: a block of the usual file systems.
pub const DISK_BLOCK_BYTES: u64 = 4_096;
/// The largest contents that a store keeps in a segment instead of a separate file.
pub const SMALL_FILE_BYTES_MAX: u64 = 64 << 10;
/// The unused files that a cache keeps, which bounds the memory of its index.
pub const CACHE_FILES_MAX: usize = 200_000;
/// The unused files above [`SMALL_FILE_BYTES_MAX`] that a cache keeps. Each needs an inode.
pub const CACHE_LARGE_FILES_MAX: usize = 10_000;
/// The time that an output stays at its site after the last reference to it: a working day in which a user looks at results before
/// submitting the next tasks, and the night after it.
pub const SITE_OUTPUT_GRACE: Span = Span::secs(24 * 3_600);
/// The delay before a disconnected worker's tasks are leased again, in case it is only changing
/// networks. A silent connection times out after 12 to 14 s, so the total is 18 to 20 s after the
/// last contact.
pub const WORKER_GRACE: Span = Span::secs(6);
/// The delay before a disconnected foreman's tasks are leased again (F5). Its workers keep running
/// meanwhile. With the connection timeout, the total is a minute after the last contact.
pub const FOREMAN_GRACE: Span = Span::secs(46);
/// The longest default wait for a disconnected foreman. Applies to tasks that have run at its site
/// for at least this long.
pub const FOREMAN_GRACE_MAX: Span = Span::secs(3_600);
/// How long a restarted foreman waits for its workers to reconnect before it declares its inventory
/// complete (F4).
pub const SETTLE: Span = Span::secs(10);
/// The longest that a task without checkpoints may take to exit when its worker has to leave: the
/// worker itself has ten seconds.
pub const LEAVING_GRACE_MAX: Span = Span::secs(6);
/// Maximum number of concurrent runs on one worker, regardless of their resource requests.
pub const RUNS_MAX: usize = 1_024;
/// Maximum number of results that a foreman or worker keeps for a disconnected parent.
pub const RESULTS_HELD_MAX: usize = 1_000_000;

/// Maximum number of drained hosts and sites of one master.
pub const DRAINS_MAX: usize = 1_024;

// Users.

/// Maximum number of unacknowledged outcomes in flight to one watcher.
pub const OUTCOMES_OUT_MAX: usize = 8_192;
/// Ranges of tasks in one watch or cancellation.
pub const RANGES_MAX: usize = 4_096;
/// Submitting sessions a master remembers, to answer a repeated submit.
pub const SESSIONS_MAX: usize = 4_096;
/// The memory of the failed tasks that a master keeps with their inputs, so that they can run again.
pub const FAILED_BYTES_MAX: u64 = 1 << 30;
/// The number of failed tasks that a master keeps even beyond `FAILED_BYTES_MAX`. Journals of
/// earlier releases rely on this minimum.
pub const FAILED_TASKS_MIN: usize = 100_000;
/// How long the key of a delivered task stays valid unless the client releases it. The timer
/// restarts if the submitter is connected when it expires.
pub const KEY_AGE_MAX: Span = Span::secs(7 * 24 * 60 * 60);
/// How long a master keeps failed tasks. The timer restarts with the master.
pub const FAILED_TASK_AGE_MAX: Span = Span::secs(7 * 24 * 60 * 60);
/// Disk space for delivered outputs that a master keeps for later tasks, unless it is given another
/// limit.
pub const OUTPUT_CACHE_BYTES: u64 = 1 << 30;
/// Maximum number of files in a master's output cache.
pub const OUTPUT_CACHE_FILES_MAX: usize = 65_536;
/// How long a master keeps cached outputs. The timer restarts with the master.
pub const OUTPUT_CACHE_AGE_MAX: Span = FAILED_TASK_AGE_MAX;
/// Maximum number of tasks for which a master remembers that recomputing changed their outputs.
pub const RECOMPUTED_TASKS_MAX: usize = 65_536;
/// Ranges of failed or cancelled tasks that a master remembers. It forgets how the tasks before
/// the oldest range have ended, and none of them counts as succeeded.
pub const UNSUCCESSFUL_RANGES_MAX: usize = 1_000_000;
/// Tasks without an outcome at one master, unless it is given another limit.
pub const OPEN_TASKS_MAX: u64 = 20_000_000;
/// The memory limit for open tasks if the memory of the master's host is unknown.
pub const OPEN_BYTES_MAX: u64 = 8 << 30;
/// The memory that a master takes for an open task, beside the task's description.
pub const OPEN_TASK_OVERHEAD_BYTES: u64 = 128;
/// The greatest task number. It fits the `int` of Work Queue.
pub const TASK_NUMBER_MAX: u64 = i32::MAX as u64;
/// Maximum number of ranges of task numbers for which a master remembers the issuing incarnation.
pub const ISSUED_RANGES_MAX: usize = 4_096;
/// The amount by which a takeover raises the epoch. The replaced master will not restart often
/// enough to catch up.
pub const TAKE_OVER_EPOCHS: u32 = 1_000;
/// Events of tasks that a master remembers for `explain`.
pub const HISTORY_MAX: usize = 65_536;
/// Requests that a master or foreman has sent to all foremen below it and not answered.
pub const FAN_OUT_REQUESTS_MAX: usize = 64;
/// Maximum number of rows collected for one fan-out request.
pub const FAN_OUT_ROWS_MAX: usize = 4096;
/// Requests that a master or foreman has forwarded to one child each and not answered.
pub const FORWARDED_REQUESTS_MAX: usize = 1_024;
/// Bytes of a task's output in one reply: little enough to delay no other frame.
pub const OUTPUT_CHUNK_BYTES_MAX: usize = 64 << 10;
/// People in one status.
pub const PEOPLE_LISTED_MAX: usize = 200;
/// Pools in one status or summary.
pub const POOLS_MAX: usize = 256;
/// Sites in the activity of a foreman, and in a status.
pub const SITES_LISTED_MAX: usize = 256;
/// Paused pools that the activity of a site names.
pub const PAUSED_POOLS_MAX: usize = 8;
/// Tasks in the activity of a worker: all that may run, and as many that are staged.
pub const ACTIVE_TASKS_MAX: usize = 2 * RUNS_MAX;
/// The time from a change at a worker or site until its parent is told. Changes within it share a frame.
pub const ACTIVITY_DELAY: Span = Span::millis(200);
/// Bytes after which a page of workers ends: few enough to cross a wide-area link within [`FAN_OUT_TIMEOUT`].
pub const WORKER_PAGE_BYTES_MAX: usize = 128 << 10;
/// Files of a cache that a status lists one by one.
pub const BUSIEST_MAX: usize = 8;
/// Maximum number of a foreman's notes that are forwarded to its parents. Notes report what keeps
/// it from working, and are not a log.
pub const NOTES_PER_SITE_MAX: usize = 8;
/// Maximum number of foremen's notes in one status: 64 KiB at [`EXPLAINED_BYTES_MAX`] each.
pub const NOTES_MAX: usize = 64;
/// The time that the foremen below may take to reply to a request that is sent to all; a user waits for it.
pub const FAN_OUT_TIMEOUT: Span = Span::millis(500);
/// Sentences of one answer to `explain`.
pub const EXPLAINED_MAX: usize = 512;
/// Maximum bytes in one sentence of an explanation, so that the whole answer fits a frame.
pub const EXPLAINED_BYTES_MAX: usize = 1 << 10;
/// Maximum bytes in the typed value of a sentence. If the value is larger, only the text is sent.
pub const KIND_BYTES_MAX: usize = 4 << 10;
/// Maximum bytes in the typed values of one list of sentences, so that values and texts together
/// fit a frame.
pub const KINDS_BYTES_MAX: usize = 128 << 10;

// The catalog.

/// Addresses of one process.
pub const ADDRESSES_MAX: usize = 8;
/// Bytes of one address; a host's name and a port.
pub const ADDRESS_BYTES_MAX: usize = HOST_BYTES_MAX + 6;
/// Maximum bytes in the name of a setting or a revoked identity: three names with separators.
pub const REGISTERED_NAME_BYTES_MAX: usize = 3 * (NAME_BYTES_MAX + 1);
/// Bytes of one setting.
pub const SETTING_BYTES_MAX: usize = 16 << 10;
/// The shortest lease. It spans several elections, so that no registration expires because of a
/// leader change.
pub const LEASE_MIN: Span = Span::secs(10);
/// The longest lease; ten years, for invitations and the like.
pub const LEASE_MAX: Span = Span::secs(10 * 365 * 86_400);
/// Items of one kind: five times the projects that a list must show in 50 ms.
pub const ITEMS_PER_KIND_MAX: usize = 50_000;
/// Maximum number of primary records. At the limit, the catalog evicts the oldest record of a
/// stopped master.
pub const PRIMARIES_MAX: usize = 4_096;
/// Maximum bytes of records that a primary buffers for its standby. A standby that lags further
/// resynchronises from the start.
pub const MIRROR_BACKLOG_BYTES_MAX: usize = 256 << 20;
/// Hosts that the owner of a project allows as its standby.
pub const STANDBY_HOSTS_MAX: usize = 64;
/// Maximum bytes in all items, so that a snapshot with its sessions and adjacent entries fits one
/// 16 MiB journal record.
pub const DIRECTORY_BYTES_MAX: u64 = 11 << 20;
/// Clients whose last command is remembered, so that a repeated one is applied once; the least recent is forgotten.
pub const CATALOG_SESSIONS_MAX: usize = 4_096;
/// Maximum number of catalog sessions of one client, and therefore of its concurrent commands.
pub const SESSIONS_PER_CLIENT_MAX: usize = 256;
/// The number of changes kept for watchers: two seconds' worth at the catalog's target rate of
/// registrations.
pub const CHANGES_KEPT_MAX: usize = 4_096;
/// Items of one page of a list, or changes of one answer to a watch.
pub const PAGE_ITEMS_MAX: usize = 1_024;
/// The size at which a page ends. The page still fits a frame with the item that crossed this
/// limit.
pub const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// Maximum number of pending queries, commands and watches at one replica.
pub const PENDING_REQUESTS_MAX: usize = 16_384;
/// The longest time that a catalog request may wait for its response.
pub const ASK_WAIT_MAX: Span = Span::secs(60);
/// Maximum number of voters and learners: five replicas, five replacements and one spare.
pub const MEMBERS_MAX: usize = 11;
/// Entries between two comparisons of the replicas' states (C7).
pub const CHECK_ENTRIES: u64 = 1_000;
/// Bytes of one message's entries beyond its first.
pub const APPEND_BYTES_MAX: usize = 256 << 10;
/// Maximum number of append messages in flight to one replica.
pub const APPENDS_OUT_MAX: usize = 32;
/// Maximum bytes of uncommitted proposals at a leader. Equals what may be in flight to one replica.
pub const UNCOMMITTED_BYTES_MAX: usize = APPENDS_OUT_MAX * APPEND_BYTES_MAX;
/// Bytes of one piece of a snapshot.
pub const SNAPSHOT_PART_BYTES: usize = 256 << 10;
/// Maximum size of a snapshot: the items, twice the maximum number of sessions with long replies,
/// and a margin.
pub const SNAPSHOT_BYTES_MAX: u64 = DIRECTORY_BYTES_MAX + (3 << 20);

const _: () = assert!(
    2 * APPEND_BYTES_MAX < FRAME_BYTES_MAX && SNAPSHOT_PART_BYTES < FRAME_BYTES_MAX / 2,
    "a message between replicas always fits a frame"
);
const _: () = assert!(
    WORD_BYTES_MAX + 2 * TAIL_BYTES_MAX < FRAME_BYTES_MAX,
    "one task or report always fits a frame"
);

/// Bytes that a client may keep with a submit at the master, such as its command line.
pub const SUBMIT_NOTE_BYTES_MAX: usize = 128 << 10;
/// Memory for the submits that a master remembers, not counting submits whose tasks it still holds.
/// It holds at least 20 000 submits of ordinary command lines.
pub const SUBMITS_BYTES_MAX: usize = 32 << 20;

/// Hosts and sites that a task excludes.
pub const EXCLUDED_MAX: usize = 256;
/// Maximum total bytes in the names that a task excludes, so that the demand of all shapes fits
/// into a frame.
pub const EXCLUDED_BYTES_MAX: usize = 2 << 10;
/// Times that a task is moved from a host that may be at fault (S2).
pub const MOVES_MAX: u8 = 2;
/// A failure within this run time may be the host's fault. A program that has run longer evidently
/// works on that host.
pub const AT_ONCE_MAX: Span = Span::secs(10);
/// Tasks that a site reports as waiting, and that a parent recalls at once.
pub const RECALLED_MAX: usize = 1_000;
/// The free shapes in one report of a foreman. It reports the largest shapes.
pub const FREE_SHAPES_MAX: usize = 64;
/// The people whose usage at other sites is sent to a foreman.
pub const SHARING_PEOPLE_MAX: usize = 256;
/// The longest time that a task waits although a suitable slot is free, per level of foremen (S1).
/// Most tasks move within two seconds.
pub const IDLE_FIT_MAX: Span = Span::secs(60);

/// The time after which a disk that has not answered a call counts as stalled.
pub const DISK_SILENCE_MAX: Span = Span::secs(5);

/// Stalled disks that a worker reports, and stalled workers that a status names.
pub const STALLED_DISKS_MAX: usize = 4;

/// Successful in-place tasks that a master remembers as possibly corrupt. The event log has all.
pub const OVERLAPPED_TASKS_MAX: usize = 1_024;

/// The rows of a ledger beyond which it takes no new rows from foremen. Each person adds one row for
/// each site and hour in which their attempts end.
pub const USAGE_ROWS_MAX: usize = 4_000_000;
/// The shortest attempt that a worker describes again after a reconnect, for its parent's ledger.
pub const METERED_RUN_MIN: Span = Span::millis(100);

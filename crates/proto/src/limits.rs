//! System-wide limits and timeouts.
//!
//! A peer that exceeds a limit is disconnected. A user's request that exceeds a limit is refused
//! with an error that names the limit.

use crate::time::Span;

// Names and texts.

/// Maximum bytes in the name of a site, process or project. Any DNS label fits.
pub const NAME_BYTES_MAX: usize = 64;
/// Maximum bytes in a host name: POSIX's `HOST_NAME_MAX`, which is more than DNS allows.
pub const HOST_BYTES_MAX: usize = 255;
/// Maximum bytes in a relative path. Half of Linux's `PATH_MAX`, so that it can be joined to a
/// state directory.
pub const PATH_BYTES_MAX: usize = 2_048;
/// Maximum bytes in a URL. Every server accepts this length.
pub const URL_BYTES_MAX: usize = 2_048;
/// Maximum bytes in one path component: Linux's `NAME_MAX`. Longer names are rejected up front,
/// because the file system's error would look like a disk fault.
pub const PART_BYTES_MAX: usize = 255;
/// Maximum bytes in all words of a command: the program and its arguments. This exceeds Linux's
/// usual limit of 2 MiB, because a shell can read a longer command from a file.
pub const WORDS_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes in one argument on Linux, including its NUL. Task lists apply this limit to the
/// whole command line.
pub const WORD_BYTES_MAX: usize = 128 << 10;
/// Maximum bytes in the name or value of an environment variable, or in a human-readable message.
pub const TEXT_BYTES_MAX: usize = 32 << 10;

// One task.

/// Maximum number of tasks and outputs that one task can depend on.
pub const PREDECESSORS_MAX: usize = 100_000;
/// Maximum number of input or output files in a task or template.
pub const FILES_PER_TASK_MAX: usize = 4_096;
/// Maximum number of outputs before further small outputs are packed into archives. Large outputs
/// stay separate files up to `LISTED_FILES_MAX`.
pub const SEPARATE_FILES_MAX: usize = 256;
/// Maximum number of large inputs that a task lists by name. The same limit applies to outputs.
/// Further files are packed into archives. Listed files and archives together must stay within
/// [`FILES_PER_TASK_MAX`].
pub const LISTED_FILES_MAX: usize = 3_072;
/// Maximum total bytes in the names of listed files. The names and digests stay below
/// [`BODY_BYTES_MAX`].
pub const LISTED_BYTES_MAX: usize = 256 << 10;
/// Maximum total bytes in the names and destinations of the outputs that a task writes to site
/// storage. The task's outcome contains this list too.
pub const DESTINATIONS_BYTES_MAX: usize = 16 << 10;
/// Maximum number of tasks whose outputs are being written to one site concurrently. At this limit,
/// the master relays no further outputs.
pub const WRITING_TASKS_MAX: usize = 32;
/// How often writing a file to site storage may fail before the task fails. The retry delays add up
/// to a minute.
pub const WRITE_TRIES_MAX: u32 = 6;
/// Maximum number of environment variables in a template.
pub const ENVIRONMENT_MAX: usize = 1_024;
/// Maximum number of resource limits that an in-place task inherits; Linux has 16.
pub const PROCESS_LIMITS_MAX: usize = 32;
/// Maximum number of preferred hosts in a template.
pub const PREFERRED_MAX: usize = 64;
/// Maximum bytes from the end of stdout or stderr that an outcome includes. Longer streams are
/// transferred as files.
pub const TAIL_BYTES_MAX: usize = 4 << 10;
/// Maximum number of killed processes that a result names.
pub const KILLED_PROCESSES_MAX: usize = 4;
/// A task is killed if its stdout or stderr exceeds this size and the disk has less than this size
/// free.
pub const STREAM_BYTES_MAX: u64 = 1 << 30;
/// An attempt fails if its outputs exceed this size.
pub const OUTPUT_BYTES_MAX: u64 = 1 << 40;
/// Maximum size of an input or output file. Realistic sums of file sizes stay far below 2^64.
pub const FILE_BYTES_MAX: u64 = OUTPUT_BYTES_MAX;
/// The number of lost attempts (worker gone, link lost, ...) after which a task fails.
pub const LOSSES_PER_TASK_MAX: u32 = 100;

/// A task fails once this many workers or sites had too little disk space for it.
pub const DISKS_TRIED_MAX: usize = 8;

/// How long a task that fits no child's disk waits for another child to connect.
pub const LARGER_DISK_GRACE: Span = Span::secs(15);

/// Maximum bytes of stdout and stderr of unsent outcomes that a master holds in memory. The excess
/// is spilled to its store.
pub const UNSENT_STREAM_BYTES_MAX: usize = 512 << 10;

/// How long a master must be disconnected before a foreman with a full disk deletes that master's
/// outputs.
pub const ABSENT_MASTER_GRACE: Span = Span::secs(7 * 24 * 3_600);

/// A task is killed if its sandbox has more files and directories than this. Removing a million
/// takes seconds.
pub const SANDBOX_FILES_MAX: u64 = 1 << 20;
/// A task is killed if it has more processes than this, which exceeds the hardware threads of
/// current hosts.
pub const PROCESSES_MAX: u64 = 4_096;

// Frames and links.

/// Maximum bytes in a frame's payload: about 10 000 small tasks. Bounds the read buffer of each
/// link.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes in a batch of tasks or in one report. Leaves space for the rest of the frame.
pub const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX - (64 << 10);
/// Maximum encoded size of a task, including its template and the predecessors' outputs that it
/// lists. Fits one journal record. A task larger than [`BODY_BYTES_MAX`] is sent in its own frame.
pub const TASK_BYTES_MAX: usize = 15 << 20;
/// Maximum bytes in a frame that carries tasks.
pub const TASK_FRAME_BYTES_MAX: usize = TASK_BYTES_MAX + FRAME_BYTES_MAX;
/// Maximum length of any list in a frame.
pub const BATCH_MAX: usize = 4_096;
/// A link is closed as too slow if its send queue exceeds this size.
pub const LINK_QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of templates that a child keeps per master.
pub const TEMPLATES_PER_MASTER_MAX: usize = 65_536;
/// Maximum number of worker shapes in an offer. Further shapes are merged into the nearest smaller
/// shape.
pub const SHAPES_MAX: usize = 256;
/// The disk space that a worker offers by default. The space is not actually reserved.
pub const WORKER_DISK_BYTES: u64 = 100 << 30;
/// Maximum number of counted resources, such as licences, per task, worker or project.
pub const COUNTED_MAX: usize = 16;
/// Maximum number of distinct kinds of worker with counted resources in an offer.
pub const COUNTED_WORKERS_MAX: usize = 128;
/// A pool learns the size of its workers from the batch jobs that it started recently. This is the
/// maximum number of jobs in that sample.
pub const WORKER_SAMPLES_MAX: usize = 32;
/// Maximum number of pool status notes in a frame.
pub const POOL_NOTES_MAX: usize = 32;
/// Maximum bytes in a task's required features, as reported to the pools that start workers for it.
pub const FEATURES_BYTES_MAX: usize = 1 << 10;
/// Maximum total bytes of worker features in an offer.
pub const OFFERED_FEATURES_BYTES_MAX: usize = 256 << 10;
/// Maximum number of workers with one shape in an offer. Fifty times `CHILDREN_MAX`, to allow for
/// nested foremen.
pub const WORKERS_PER_SHAPE_MAX: u32 = 1_000_000;
/// Maximum number of children per parent.
pub const CHILDREN_MAX: usize = 20_000;
/// Maximum number of inputs that a process handles in one loop iteration before it writes and
/// sends.
pub const INPUTS_PER_TURN_MAX: usize = 256;
/// A peer counts as distant from this round-trip time on. Round trips within a campus take 1 to 2
/// ms.
pub const DISTANT_RTT_MIN: Span = Span::millis(5);
/// The smallest flow-control window for file transfers: enough for 13 Gbit/s within a campus.
pub const WINDOW_BYTES_MIN: u64 = 8 << 20;
/// The largest flow-control window of a connection: enough for 10 Gbit/s over a round trip of 200
/// ms.
pub const WINDOW_BYTES_MAX: u64 = 256 << 20;
/// A process's budget for growing flow-control windows beyond [`WINDOW_BYTES_MIN`], shared by all
/// its connections. Enough for one connection with the largest window in both directions.
pub const WINDOW_BUDGET_BYTES: u64 = 2 * WINDOW_BYTES_MAX;
/// Maximum number of digests in one bulk request.
pub const DIGESTS_PER_REQUEST_MAX: usize = 1_024;
/// Maximum number of separate parts of a file that one download request asks for. The limit is low
/// because a partly received file has few gaps.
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

/// Maximum run time of the work that a child may prefetch. Long enough to cover any round trip, and
/// short enough that other children never wait long for those tasks.
pub const PREFETCH_MAX: Span = Span::secs(2);
/// Maximum number of prefetched tasks per slot, however short they are.
pub const PREFETCH_PER_SLOT_MAX: u32 = 8_192;
/// Maximum number of leases that one child holds.
pub const LEASES_PER_CHILD_MAX: u32 = 65_536;
/// Maximum number of steps in a dependency chain that are leased ahead, regardless of their run
/// time. They let a site continue without its master (guarantee F8).
pub const DEPTH_AHEAD_MAX: usize = 32;
/// Maximum number of unfinished predecessors of a task that is leased ahead.
pub const PREDECESSORS_AHEAD_MAX: usize = 64;
/// Maximum number of tasks leased ahead per slot: enough for a chain with three side branches at
/// each step.
pub const LEASES_AHEAD_PER_SLOT_MAX: usize = 4 * DEPTH_AHEAD_MAX;
/// Maximum encoded size of the tasks leased ahead to one site: a quarter of the link's send queue.
pub const LEASES_AHEAD_BYTES_MAX: usize = LINK_QUEUE_BYTES_MAX / 4;
/// Maximum number of tasks in one master's reserves, summed over all sites.
pub const RESERVED_TASKS_MAX: usize = 100_000;
/// The number of reserve tasks per slot while their run time is unknown.
pub const RESERVED_PER_SLOT_UNMEASURED: u64 = 32;
/// Maximum encoded size of one reserve: a quarter of the link's send queue.
pub const RESERVE_BYTES_MAX: usize = LINK_QUEUE_BYTES_MAX / 4;
/// Maximum encoded size of one reserve task, including its template.
pub const RESERVED_TASK_BYTES_MAX: usize = BODY_BYTES_MAX / 2;
/// The time from the last contact with a master until a site drops that master's reserve.
pub const RESERVE_LIFETIME: Span = Span::secs(24 * 3_600);
/// Maximum number of times that a site restarts a task that lost its worker while the master is
/// unreachable.
pub const SITE_RESTARTS_MAX: usize = 2;
/// Maximum number of tasks that the scheduler places in one call.
pub const PLACEMENTS_PER_CALL_MAX: usize = 1_024;
/// How long a busy worker or foreman delays a result, to send several results together. At
/// thousands of tasks a second this saves most frames, packets and commits. The delay leaves no
/// slot idle, because the sender has prefetched its next tasks.
pub const LINGER: Span = Span::millis(5);
/// If this many results arrive within [`LINGER`], which is 800 a second, the batching delay grows
/// to `LINGER_MAX`.
pub const LINGER_BATCH_MIN: usize = 4;
/// The batching delay at high report rates. Each hop then needs a quarter of the commits and
/// packets that [`LINGER`] would cost; decision 0004 has the benchmarks.
pub const LINGER_MAX: Span = Span::millis(20);
/// The longest time for which a site that still has waiting tasks holds back a result. Several
/// results then share one frame and one journal sync at the master.
pub const SITE_LINGER_MAX: Span = Span::millis(250);
/// How long a master keeps an unreferenced file, because the next submit often has the same inputs.
pub const UNNEEDED_GRACE: Span = Span::secs(60);
/// How long a master keeps a file that a client has announced for a coming submit. The client may
/// still be uploading other files.
pub const ANNOUNCED_GRACE: Span = Span::secs(24 * 3_600);
/// The unit in which caches count file sizes: a typical filesystem block.
pub const DISK_BLOCK_BYTES: u64 = 4_096;
/// The largest file that a store packs together with other files into a shared segment file.
pub const SMALL_FILE_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of unused files in a cache. Bounds the memory of its index.
pub const CACHE_FILES_MAX: usize = 200_000;
/// Maximum number of unused files above [`SMALL_FILE_BYTES_MAX`] in a cache, because each needs an
/// inode.
pub const CACHE_LARGE_FILES_MAX: usize = 10_000;
/// How long a site keeps an unreferenced output. Gives the user a day and a night to inspect
/// results before submitting the next tasks.
pub const SITE_OUTPUT_GRACE: Span = Span::secs(24 * 3_600);
/// The delay before a disconnected worker's tasks are leased again, in case it is only changing
/// networks. A silent connection times out after 12 to 14 s, so the total is 18 to 20 s after the
/// last contact.
pub const WORKER_GRACE: Span = Span::secs(6);
/// The delay before a disconnected foreman's tasks are leased again (guarantee F5). Its workers
/// keep running meanwhile. With the connection timeout, the total is a minute after the last
/// contact.
pub const FOREMAN_GRACE: Span = Span::secs(46);
/// The wait for a disconnected foreman is longer for tasks that have run longer at its site. By
/// default, it grows up to this limit.
pub const FOREMAN_GRACE_MAX: Span = Span::secs(3_600);
/// How long a restarted foreman waits for its workers to reconnect (guarantee F4) before it
/// declares its list of held tasks complete.
pub const SETTLE: Span = Span::secs(10);
/// How long a task without checkpoints may take to exit when its worker shuts down. The worker
/// itself must exit within ten seconds.
pub const LEAVING_GRACE_MAX: Span = Span::secs(6);
/// The longest time for which a worker holds a result back, to see whether its job is being ended.
pub const RESULT_HOLD_MAX: Span = Span::secs(1);
/// Maximum number of concurrent attempts on one worker, regardless of their resource requests.
pub const RUNS_MAX: usize = 1_024;
/// Maximum number of results that a foreman or worker keeps for a disconnected parent.
pub const RESULTS_HELD_MAX: usize = 1_000_000;

/// Maximum number of hosts and sites that one master has drained.
pub const DRAINS_MAX: usize = 1_024;

// Users.

/// Maximum number of unacknowledged outcomes in flight to one watcher.
pub const OUTCOMES_OUT_MAX: usize = 8_192;
/// Maximum number of task ranges in one watch or cancellation.
pub const RANGES_MAX: usize = 4_096;
/// Maximum number of client sessions that a master remembers to deduplicate submits.
pub const SESSIONS_MAX: usize = 4_096;
/// Memory limit for the failed tasks that a master keeps, with their inputs, so that they can be
/// retried.
pub const FAILED_BYTES_MAX: u64 = 1 << 30;
/// The number of failed tasks that a master keeps even beyond `FAILED_BYTES_MAX`. The replay of
/// a journal depends on this number, so it must not be lowered.
pub const FAILED_TASKS_MIN: usize = 100_000;
/// How long a task's idempotency key stays valid after the outcome was delivered, unless the client
/// releases the key. If the submitter is still connected when this period ends, the period starts
/// again.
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
/// Maximum number of ranges of failed or cancelled tasks that a master remembers. Tasks before the
/// oldest range have an unknown outcome, and do not count as succeeded.
pub const UNSUCCESSFUL_RANGES_MAX: usize = 1_000_000;
/// Default limit on unfinished tasks at one master.
pub const OPEN_TASKS_MAX: u64 = 20_000_000;
/// The memory limit for open tasks if the memory of the master's host is unknown.
pub const OPEN_BYTES_MAX: u64 = 8 << 30;
/// A master's memory overhead per unfinished task, excluding the task's description.
pub const OPEN_TASK_OVERHEAD_BYTES: u64 = 128;
/// The largest task number. It must fit the `int` that the Work Queue API uses.
pub const TASK_NUMBER_MAX: u64 = i32::MAX as u64;
/// A master remembers which task numbers it issued after each restart, for example 1 to 500 before
/// the first restart and 501 to 900 after it. This is the maximum number of such ranges.
pub const ISSUED_RANGES_MAX: usize = 4_096;
/// How much a standby raises the epoch when it takes over. Peers obey the master with the highest
/// epoch. The replaced master adds only 1 per restart, so it will not catch up.
pub const TAKE_OVER_EPOCHS: u32 = 1_000;
/// Maximum number of task events that a master remembers for `muster explain`.
pub const HISTORY_MAX: usize = 65_536;
/// Maximum number of pending fan-out requests, which a parent sends to all foremen below it.
pub const FAN_OUT_REQUESTS_MAX: usize = 64;
/// Maximum number of rows collected for one fan-out request.
pub const FAN_OUT_ROWS_MAX: usize = 4096;
/// Maximum number of pending requests that a parent has forwarded to a single child.
pub const FORWARDED_REQUESTS_MAX: usize = 1_024;
/// Maximum bytes of task output in one reply. Small enough not to delay other frames.
pub const OUTPUT_CHUNK_BYTES_MAX: usize = 64 << 10;
/// Maximum number of people in a status reply.
pub const PEOPLE_LISTED_MAX: usize = 200;
/// Maximum number of pools in a status reply or summary.
pub const POOLS_MAX: usize = 256;
/// Maximum number of sites in a foreman's activity report or a status reply.
pub const SITES_LISTED_MAX: usize = 256;
/// Maximum number of paused pools in a site's activity report.
pub const PAUSED_POOLS_MAX: usize = 8;
/// Maximum number of tasks in a worker's activity report: `RUNS_MAX` running, and as many staged.
pub const ACTIVE_TASKS_MAX: usize = 2 * RUNS_MAX;
/// How long a worker or site batches changes before it reports them to its parent.
pub const ACTIVITY_DELAY: Span = Span::millis(200);
/// The size at which a page of workers ends. Small enough to cross a wide-area link within
/// [`FAN_OUT_TIMEOUT`].
pub const WORKER_PAGE_BYTES_MAX: usize = 128 << 10;
/// Maximum number of cached files that a status reply lists individually.
pub const BUSIEST_MAX: usize = 8;
/// Maximum number of status notes that a foreman forwards to its parents. A few suffice, because
/// notes list only current problems.
pub const NOTES_PER_SITE_MAX: usize = 8;
/// Maximum number of foremen's notes in one status: 256 KiB at [`KIND_BYTES_MAX`] each.
pub const NOTES_MAX: usize = 64;
/// How long a parent waits for foremen to answer a fan-out request. Short, because a user is
/// waiting.
pub const FAN_OUT_TIMEOUT: Span = Span::millis(500);
/// Maximum number of sentences in one answer to `muster explain`.
pub const EXPLAINED_MAX: usize = 512;
/// Maximum bytes in one sentence of an explanation, so that the whole answer fits a frame.
pub const EXPLAINED_BYTES_MAX: usize = 1 << 10;
/// Maximum bytes in the typed value of a status or `muster explain` message. If the value is larger,
/// the text of the message is sent instead.
pub const KIND_BYTES_MAX: usize = 4 << 10;

// The catalog: a Raft-replicated directory. Its entries, such as projects, sites and settings, are
// called items.

/// Maximum number of addresses per process.
pub const ADDRESSES_MAX: usize = 8;
/// Maximum bytes in an address: a host name and a port.
pub const ADDRESS_BYTES_MAX: usize = HOST_BYTES_MAX + 6;
/// Maximum bytes in the name of a setting or a revoked identity: three names with separators.
pub const REGISTERED_NAME_BYTES_MAX: usize = 3 * (NAME_BYTES_MAX + 1);
/// Maximum bytes in a setting's value.
pub const SETTING_BYTES_MAX: usize = 16 << 10;
/// The shortest lifetime of a registration in the catalog. It spans several elections, so that no
/// registration expires because of a leader change.
pub const LEASE_MIN: Span = Span::secs(10);
/// The longest lifetime of a registration: ten years, for invitations and the like.
pub const LEASE_MAX: Span = Span::secs(10 * 365 * 86_400);
/// Maximum number of items per kind: five times the number of projects that the catalog must list
/// within 50 ms.
pub const ITEMS_PER_KIND_MAX: usize = 50_000;
/// Maximum number of records that say which master is a project's primary. At the limit, the
/// catalog evicts the oldest record of a stopped master.
pub const PRIMARIES_MAX: usize = 4_096;
/// Maximum bytes of records that a primary buffers for its standby. A standby that lags further
/// resynchronises from the start.
pub const MIRROR_BACKLOG_BYTES_MAX: usize = 256 << 20;
/// Maximum number of hosts that may act as a project's standby.
pub const STANDBY_HOSTS_MAX: usize = 64;
/// Maximum bytes in all items, so that a snapshot with its sessions and adjacent entries fits one
/// 16 MiB journal record.
pub const DIRECTORY_BYTES_MAX: u64 = 11 << 20;
/// Maximum number of sessions whose last command is remembered for deduplication. The least
/// recently used session is evicted.
pub const CATALOG_SESSIONS_MAX: usize = 4_096;
/// Maximum number of catalog sessions of one client, and therefore of its concurrent commands.
pub const SESSIONS_PER_CLIENT_MAX: usize = 256;
/// The number of changes kept for watchers: two seconds' worth at the catalog's target rate of
/// registrations.
pub const CHANGES_KEPT_MAX: usize = 4_096;
/// Maximum number of items in a list page, or changes in a watch response.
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
/// The number of log entries between checks that all replicas have the same state (guarantee C7).
pub const CHECK_ENTRIES: u64 = 1_000;
/// Maximum bytes of entries in one append message, not counting the first entry.
pub const APPEND_BYTES_MAX: usize = 256 << 10;
/// Maximum number of append messages in flight to one replica.
pub const APPENDS_OUT_MAX: usize = 32;
/// Maximum bytes of uncommitted proposals at a leader. Equals what may be in flight to one replica.
pub const UNCOMMITTED_BYTES_MAX: usize = APPENDS_OUT_MAX * APPEND_BYTES_MAX;
/// The size of a snapshot chunk.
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

// Submits, task placement, disks and usage.

/// Maximum bytes of client data, such as the command line, that a master stores with a submit.
pub const SUBMIT_NOTE_BYTES_MAX: usize = 128 << 10;
/// Memory limit for a master's history of submits, enough for about 8 000 ordinary command lines
/// with their variables. A submit is not counted while the master still holds its tasks.
pub const SUBMITS_BYTES_MAX: usize = 32 << 20;

/// Maximum number of hosts and sites that a task can exclude.
pub const EXCLUDED_MAX: usize = 256;
/// Maximum total bytes in the host and site names that a task excludes. Keeps a `Demand` frame,
/// which lists these names for each shape of waiting task, within the frame size limit.
pub const EXCLUDED_BYTES_MAX: usize = 2 << 10;
/// Maximum number of times that a task is moved off a possibly faulty host, so that the host's
/// fault does not fail the task (guarantee S2).
pub const MOVES_MAX: u8 = 2;
/// A task that fails within this run time has failed "at once", which may be the host's fault. A
/// program that has run longer evidently works on that host.
pub const AT_ONCE_MAX: Span = Span::secs(10);
/// Maximum number of tasks that a site reports as waiting, or that a parent recalls at once.
pub const RECALLED_MAX: usize = 1_000;
/// A foreman reports the unused resources of its workers as shapes. It reports at most this many
/// shapes, and chooses the largest.
pub const FREE_SHAPES_MAX: usize = 64;
/// Maximum number of people whose usage at other sites is sent to a foreman.
pub const SHARING_PEOPLE_MAX: usize = 256;
/// The longest time that a task waits while a suitable slot is free (guarantee S1). Each level of
/// foremen between the master and the worker may add this much. Most tasks move within two seconds.
pub const IDLE_FIT_MAX: Span = Span::secs(60);

/// The time after which a disk that has not answered a call counts as stalled.
pub const DISK_SILENCE_MAX: Span = Span::secs(5);

/// Maximum number of stalled disks that a worker reports, and of stalled workers in a status reply.
pub const STALLED_DISKS_MAX: usize = 4;

/// Maximum number of successful in-place tasks that a master remembers as possibly corrupted by
/// overlapping attempts. The event log lists all of them.
pub const OVERLAPPED_TASKS_MAX: usize = 1_024;

/// A usage ledger with this many rows accepts no new rows from foremen. Each person adds one row
/// for each site and hour in which their attempts end.
pub const USAGE_ROWS_MAX: usize = 4_000_000;
/// After a reconnect, a worker reports the usage of an attempt again only if it ran at least this
/// long.
pub const METERED_RUN_MIN: Span = Span::millis(100);

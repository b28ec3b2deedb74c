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
/// Bytes of a URL: what every server takes.
pub const URL_BYTES_MAX: usize = 2_048;
/// Bytes of one component of a file's name: `NAME_MAX` of Linux. A longer one is on no disk, and no disk is to blame.
pub const PART_BYTES_MAX: usize = 255;
/// Bytes of one task's words (program and arguments). Linux passes 2 MiB to a program, unless the
/// stack may be larger than usual; a shell reads a long line from a file.
pub const WORDS_BYTES_MAX: usize = 4 << 20;
/// Bytes of one argument under Linux, with its NUL. Listings and wire version 9 have no more of all.
pub const WORD_BYTES_MAX: usize = 128 << 10;
/// Bytes of one environment entry's name or value, and of one sentence for people.
pub const TEXT_BYTES_MAX: usize = 32 << 10;

// One task.

/// Tasks and outputs for which one task waits.
pub const PREDECESSORS_MAX: usize = 100_000;
/// Input or output files of one task or template.
pub const FILES_PER_TASK_MAX: usize = 4_096;
/// Outputs that are returned by themselves. Where there are more, small ones are packed.
pub const SEPARATE_FILES_MAX: usize = 256;
/// Maximum number of large inputs, or of outputs, that a task lists by name. Further files are
/// packed into archives, which use the rest of [`FILES_PER_TASK_MAX`].
pub const LISTED_FILES_MAX: usize = 3_072;
/// Maximum total bytes in the names of listed files. The names and digests stay below
/// [`BODY_BYTES_MAX`].
pub const LISTED_BYTES_MAX: usize = 256 << 10;
/// Bytes of the names and places of a task's outputs that go to sites' storage. Its outcome repeats them.
pub const DESTINATIONS_BYTES_MAX: usize = 16 << 10;
/// Tasks whose outputs a master has written to one site at once. It relays no others meanwhile.
pub const WRITING_TASKS_MAX: usize = 32;
/// Times that a site's storage may fail for a file before its task fails. The pauses add up to a minute.
pub const WRITE_TRIES_MAX: u32 = 6;
/// Environment entries of one template.
pub const ENVIRONMENT_MAX: usize = 1_024;
/// Limits of resources that a program in the user's directory inherits; Linux has 16.
pub const PROCESS_LIMITS_MAX: usize = 32;
/// Preferred hosts of one template.
pub const PREFERRED_MAX: usize = 64;
/// Maximum bytes from the end of stdout or stderr that an outcome includes. Longer streams are
/// transferred as files.
pub const TAIL_BYTES_MAX: usize = 4 << 10;
/// Names of killed processes in one result.
pub const KILLED_PROCESSES_MAX: usize = 4;
/// Bytes of stdout or stderr after which a task is ended if less than as much is free on the disk.
/// Workers of earlier releases end it in any case.
pub const STREAM_BYTES_MAX: u64 = 1 << 30;
/// Bytes of outputs after which an attempt fails.
pub const OUTPUT_BYTES_MAX: u64 = 1 << 40;
/// Bytes of one file, input or output; sums of as many files as there ever are stay far below 2^64.
pub const FILE_BYTES_MAX: u64 = OUTPUT_BYTES_MAX;
/// The number of lost attempts (worker gone, link lost, ...) after which a task fails.
pub const LOSSES_PER_TASK_MAX: u32 = 100;

/// The children of one parent whose disks may prove too small for a task before it is given up.
pub const DISKS_TRIED_MAX: usize = 8;

/// The time that such a task waits for another child to connect.
pub const LARGER_DISK_GRACE: Span = Span::secs(15);

/// Bytes of the streams of unsent outcomes that a master holds in memory. More go to its store.
pub const UNSENT_STREAM_BYTES_MAX: usize = 512 << 10;

/// The time after which a foreman with a full disk drops the site outputs of an absent master.
pub const ABSENT_MASTER_GRACE: Span = Span::secs(7 * 24 * 3_600);

// Frames and links.

/// Files and directories in a task's sandbox, beyond which it is ended: removing a million takes seconds.
pub const SANDBOX_FILES_MAX: u64 = 1 << 20;
/// Processes of a task at once, beyond which it is ended: more than a host of today has threads.
pub const PROCESSES_MAX: u64 = 4_096;
/// Bytes of one frame's payload: about 10 000 small tasks; bounds what a reader ever holds for a link.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// Bytes of a batch of tasks or of one report, so that it fits a frame with what is around it.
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
/// Bytes of such a note.
pub const POOL_NOTE_BYTES_MAX: usize = 1 << 10;
/// The features that a task needs, for pools to start workers for it.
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
/// The same for a path that needs more: 10 Gbit/s over a round trip of 200 ms.
pub const WINDOW_BYTES_MAX: u64 = 256 << 20;
/// Bytes by which all windows of a process together exceed [`WINDOW_BYTES_MIN`]: one such path in
/// both directions.
pub const WINDOW_BUDGET_BYTES: u64 = 2 * WINDOW_BYTES_MAX;
/// Digests asked for in one bulk request.
pub const DIGESTS_PER_REQUEST_MAX: usize = 1_024;
/// Runs of groups asked for in one bulk request; what is missing of some contents has few gaps.
pub const PARTS_PER_REQUEST_MAX: usize = 64;
/// Contents of so many bytes are sought elsewhere before a parent sends them: at other workers of the site, or where a URL
/// names them. It has sent what is smaller before another is found.
pub const ELSEWHERE_BYTES_MIN: u64 = 8 << 20;
/// Bytes of a file that is sent to a distant master or foreman before that asks for it. At 100 Mbit/s
/// one that was not needed costs 5 ms.
pub const PUSHED_BYTES_MAX: u64 = 64 << 10;
/// Workers of a site to which one that wants large contents is sent; one that none of them serves asks its parent.
pub const SITE_PEERS_MAX: usize = 3;

// Leases.

/// Work that a child may prefetch beyond what it can run at once: long enough to cover any round trip, short enough that
/// another child never waits long for it.
pub const PREFETCH_MAX: Span = Span::secs(2);
/// Prefetched tasks per slot, however short they are.
pub const PREFETCH_PER_SLOT_MAX: u32 = 8_192;
/// Leases of one child in all.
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
/// Reports within [`LINGER`] that make the delay longer: 800 a second.
pub const LINGER_BATCH_MIN: usize = 4;
/// The longer delay: a quarter of the commits and packets that [`LINGER`] would cost each hop; decision 0004 has the figures.
pub const LINGER_MAX: Span = Span::millis(20);
/// The longest time for which a site with waiting leases holds a result, so that several share a
/// frame and the master's sync.
pub const SITE_LINGER_MAX: Span = Span::millis(250);
/// The time after which a master deletes a file that nothing refers to: the next submit often has
/// the same inputs.
pub const UNNEEDED_GRACE: Span = Span::secs(60);
/// The time that a master keeps a file for a submit that has not come: the user may be sending
/// other files.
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
/// When a lost worker's tasks are leased again: it may only be changing networks. With the 12 to 14 s after which a silent
/// connection counts as lost, that is 18 to 20 s after the last sign of life.
pub const WORKER_GRACE: Span = Span::secs(6);
/// When a lost foreman's tasks are leased again (F5): its workers go on meanwhile. That is a minute after the last sign of life.
pub const FOREMAN_GRACE: Span = Span::secs(46);
/// The longest default wait for a lost foreman. It applies to a task that has run there as long.
pub const FOREMAN_GRACE_MAX: Span = Span::secs(3_600);
/// When a restarted foreman calls its inventory complete (F4): its workers are back by then.
pub const SETTLE: Span = Span::secs(10);
/// The longest that a task without checkpoints may take to exit when its worker has to leave: the
/// worker itself has ten seconds.
pub const LEAVING_GRACE_MAX: Span = Span::secs(6);
/// Runs of one worker at the same time, whatever they ask for.
pub const RUNS_MAX: usize = 1_024;
/// Results a foreman or worker keeps for a parent that is away.
pub const RESULTS_HELD_MAX: usize = 1_000_000;

/// Hosts and sites that a master's tasks are kept away from.
pub const DRAINS_MAX: usize = 1_024;

// Users.

/// Outcomes under way to one watcher, not yet acknowledged by it.
pub const OUTCOMES_OUT_MAX: usize = 8_192;
/// Ranges of tasks in one watch or cancellation.
pub const RANGES_MAX: usize = 4_096;
/// Submitting sessions a master remembers, to answer a repeated submit.
pub const SESSIONS_MAX: usize = 4_096;
/// The memory of the failed tasks that a master keeps with their inputs, so that they can run again.
pub const FAILED_BYTES_MAX: u64 = 1 << 30;
/// The failed tasks that it keeps whatever their memory is. Journals of earlier releases rely on these.
pub const FAILED_TASKS_MIN: usize = 100_000;
/// The time that the key of a delivered task holds if its program does not release it. It begins
/// anew if the person is connected at its end.
pub const KEY_AGE_MAX: Span = Span::secs(7 * 24 * 60 * 60);
/// The time that a master keeps failed tasks, counted anew when it starts.
pub const FAILED_TASK_AGE_MAX: Span = Span::secs(7 * 24 * 60 * 60);
/// Disk space for delivered outputs that a master keeps for later tasks, unless it is given another
/// limit.
pub const OUTPUT_CACHE_BYTES: u64 = 1 << 30;
/// Files among these.
pub const OUTPUT_CACHE_FILES_MAX: usize = 65_536;
/// The time that it keeps them, counted anew when it starts.
pub const OUTPUT_CACHE_AGE_MAX: Span = FAILED_TASK_AGE_MAX;
/// Tasks of which a master remembers that their outputs were computed again with other bytes.
pub const RECOMPUTED_TASKS_MAX: usize = 65_536;
/// Ranges of failed or cancelled tasks that a master remembers. It forgets how the tasks before
/// the oldest range have ended, and none of them counts as succeeded.
pub const UNSUCCESSFUL_RANGES_MAX: usize = 1_000_000;
/// Tasks without an outcome at one master, unless it is given another limit.
pub const OPEN_TASKS_MAX: u64 = 20_000_000;
/// Their memory, where the memory of the master's host is not known.
pub const OPEN_BYTES_MAX: u64 = 8 << 30;
/// The memory that a master takes for an open task, beside the task's description.
pub const OPEN_TASK_OVERHEAD_BYTES: u64 = 128;
/// The greatest task number. It fits the `int` of Work Queue.
pub const TASK_NUMBER_MAX: u64 = i32::MAX as u64;
/// Starts with new tasks of which a master remembers the incarnation.
pub const ISSUED_RANGES_MAX: usize = 4_096;
/// Epochs by which a take-over outranks the replaced master: more than that one restarts.
pub const TAKE_OVER_EPOCHS: u32 = 1_000;
/// Events of tasks that a master remembers for `explain`.
pub const HISTORY_MAX: usize = 65_536;
/// Requests that a master or foreman has sent to all foremen below it and not answered.
pub const FAN_OUT_REQUESTS_MAX: usize = 64;
/// Rows that are collected for one of them.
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
/// Notes of all foremen in one status; with [`EXPLAINED_BYTES_MAX`] of each, 64 KiB.
pub const NOTES_MAX: usize = 64;
/// The time that the foremen below may take to reply to a request that is sent to all; a user waits for it.
pub const FAN_OUT_TIMEOUT: Span = Span::millis(500);
/// Sentences of one answer to `explain`.
pub const EXPLAINED_MAX: usize = 512;
/// Bytes of one of these, so that they fit a frame.
pub const EXPLAINED_BYTES_MAX: usize = 1 << 10;
/// Maximum bytes in the typed value of a sentence. If the value is larger, only the text is sent.
pub const KIND_BYTES_MAX: usize = 4 << 10;
/// Bytes of the types of one list of sentences. With the texts, they fit a frame.
pub const KINDS_BYTES_MAX: usize = 128 << 10;

// The catalog.

/// Addresses of one process.
pub const ADDRESSES_MAX: usize = 8;
/// Bytes of one address; a host's name and a port.
pub const ADDRESS_BYTES_MAX: usize = HOST_BYTES_MAX + 6;
/// Bytes of the name of a setting or a revoked identity; three names and what joins them.
pub const REGISTERED_NAME_BYTES_MAX: usize = 3 * (NAME_BYTES_MAX + 1);
/// Bytes of one setting.
pub const SETTING_BYTES_MAX: usize = 16 << 10;
/// The shortest lease: a few elections long, so that no change of leaders costs anyone a name.
pub const LEASE_MIN: Span = Span::secs(10);
/// The longest lease; ten years, for invitations and the like.
pub const LEASE_MAX: Span = Span::secs(10 * 365 * 86_400);
/// Items of one kind: five times the projects that a list must show in 50 ms.
pub const ITEMS_PER_KIND_MAX: usize = 50_000;
/// Masters whose primary the catalog remembers. Beyond them it forgets the oldest that has stopped.
pub const PRIMARIES_MAX: usize = 4_096;
/// Bytes of records that a primary keeps for its standby. One that is further behind starts again.
pub const MIRROR_BACKLOG_BYTES_MAX: usize = 256 << 20;
/// Hosts that the owner of a project allows as its standby.
pub const STANDBY_HOSTS_MAX: usize = 64;
/// Bytes of all items: with its sessions and the entries beside it a snapshot fits one record of the journal, 16 MiB.
pub const DIRECTORY_BYTES_MAX: u64 = 11 << 20;
/// Clients whose last command is remembered, so that a repeated one is applied once; the least recent is forgotten.
pub const CATALOG_SESSIONS_MAX: usize = 4_096;
/// Sessions of one client among these: commands that it may have under way at the same time.
pub const SESSIONS_PER_CLIENT_MAX: usize = 256;
/// Changes that are kept for watchers: two seconds of the registrations that the catalog is held to.
pub const CHANGES_KEPT_MAX: usize = 4_096;
/// Items of one page of a list, or changes of one answer to a watch.
pub const PAGE_ITEMS_MAX: usize = 1_024;
/// Bytes of one page, so that it fits a frame with the item that went beyond.
pub const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;
/// Questions, commands and watches under way at one replica.
pub const ASKS_MAX: usize = 16_384;
/// The longest that one of them may wait for its answer.
pub const ASK_WAIT_MAX: Span = Span::secs(60);
/// Replicas, voting or not: five, as many again that replace them, and one.
pub const MEMBERS_MAX: usize = 11;
/// Entries between two comparisons of the replicas' states (C7).
pub const CHECK_ENTRIES: u64 = 1_000;
/// Bytes of one message's entries beyond its first.
pub const APPEND_BYTES_MAX: usize = 256 << 10;
/// Messages with entries under way to one replica.
pub const APPENDS_OUT_MAX: usize = 32;
/// Bytes that a leader has proposed and that are not committed: all that may be under way to a replica.
pub const UNCOMMITTED_BYTES_MAX: usize = APPENDS_OUT_MAX * APPEND_BYTES_MAX;
/// Bytes of one piece of a snapshot.
pub const SNAPSHOT_PART_BYTES: usize = 256 << 10;
/// Bytes of a snapshot: the items, twice as many sessions as there are at the length of a long reply, and some.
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
/// Bytes of their names together, so that the demand of all shapes fits into a frame.
pub const EXCLUDED_BYTES_MAX: usize = 2 << 10;
/// Times that a task is moved from a host that may be at fault (S2).
pub const MOVES_MAX: u8 = 2;
/// The run time below which a failure may be that of the host. A program that has run longer works
/// there.
pub const AT_ONCE_MAX: Span = Span::secs(10);
/// Tasks that a site reports as waiting, and that a parent recalls at once.
pub const RECALLED_MAX: usize = 1_000;
/// The free shapes in one report of a foreman. It reports the largest shapes.
pub const FREE_SHAPES_MAX: usize = 64;
/// The people whose usage at other sites is sent to a foreman.
pub const SHARING_PEOPLE_MAX: usize = 256;
/// The time for which a task waits beside a free slot that fits, at most, for each level of
/// foremen (S1). Most move within two seconds.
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

/* The interface of Work Queue, on Muster.
 *
 *     cc program.c -I$PREFIX/include/cctools -L$PREFIX/lib -lwork_queue -ldttools -lm -lz
 *
 * A call that fails or is refused sets errno, and writes a line with its name to standard error.
 */

#ifndef WORK_QUEUE_H
#define WORK_QUEUE_H

/* Written by cbindgen from the sources in crates/capi/src. */

#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <stdio.h>
#include <string.h>
#include <sys/types.h>
#include "list.h"
#include "rmsummary.h"
#include "timestamp.h"

/* Older names. */
#define work_queue_master_preferred_connection work_queue_manager_preferred_connection
#define work_queue_specify_master_mode work_queue_specify_manager_mode
#define work_queue_blacklist_add work_queue_block_host
#define work_queue_blacklist_add_with_timeout work_queue_block_host_with_timeout
#define work_queue_blacklist_remove work_queue_unblock_host
#define work_queue_blacklist_clear work_queue_unblock_all
#define work_queue_task_specify_enviroment_variable work_queue_task_specify_environment_variable
#define work_queue_task_specify_input_file_do_not_cache work_queue_task_specify_input_file
#define work_queue_task_specify_output_file_do_not_cache work_queue_task_specify_output_file

struct work_queue;

/** Cancels all tasks and returns them. The caller frees the list and the tasks. */
DTTOOLS_CALL struct list *work_queue_cancel_all_tasks(struct work_queue *queue);

#define WORK_QUEUE_DEFAULT_PORT 9123

#define WORK_QUEUE_RANDOM_PORT 0

#define WORK_QUEUE_WAITFORTASK -1

#define WORK_QUEUE_INPUT 0

#define WORK_QUEUE_OUTPUT 1

#define WORK_QUEUE_NOCACHE 0

#define WORK_QUEUE_CACHE 1

#define WORK_QUEUE_SYMLINK 2

#define WORK_QUEUE_PREEXIST 4

#define WORK_QUEUE_THIRDGET 8

#define WORK_QUEUE_THIRDPUT 8

#define WORK_QUEUE_WATCH 16

#define WORK_QUEUE_FAILURE_ONLY 32

#define WORK_QUEUE_SUCCESS_ONLY 64

#define WORK_QUEUE_SCHEDULE_UNSET 0

#define WORK_QUEUE_SCHEDULE_FCFS 1

#define WORK_QUEUE_SCHEDULE_FILES 2

#define WORK_QUEUE_SCHEDULE_TIME 3

#define WORK_QUEUE_SCHEDULE_RAND 4

#define WORK_QUEUE_SCHEDULE_WORST 5

#define WORK_QUEUE_SCHEDULE_PREFERRED_HOSTS 6

#define WORK_QUEUE_SCHEDULE_DEFAULT 3

#define WORK_QUEUE_RESULT_SUCCESS 0

#define WORK_QUEUE_RESULT_INPUT_MISSING 1

#define WORK_QUEUE_RESULT_OUTPUT_MISSING 2

#define WORK_QUEUE_RESULT_STDOUT_MISSING 4

#define WORK_QUEUE_RESULT_SIGNAL 8

#define WORK_QUEUE_RESULT_RESOURCE_EXHAUSTION 16

#define WORK_QUEUE_RESULT_TASK_TIMEOUT 24

#define WORK_QUEUE_RESULT_UNKNOWN 32

#define WORK_QUEUE_RESULT_FORSAKEN 40

#define WORK_QUEUE_RESULT_MAX_RETRIES 48

#define WORK_QUEUE_RESULT_TASK_MAX_RUN_TIME 56

#define WORK_QUEUE_RESULT_DISK_ALLOC_FULL 64

#define WORK_QUEUE_RESULT_RMONITOR_ERROR 72

#define WORK_QUEUE_RESULT_OUTPUT_TRANSFER_ERROR 80

#define WORK_QUEUE_TASK_UNKNOWN 0

#define WORK_QUEUE_TASK_READY 1

#define WORK_QUEUE_TASK_RUNNING 2

#define WORK_QUEUE_TASK_WAITING_RETRIEVAL 3

#define WORK_QUEUE_TASK_RETRIEVED 4

#define WORK_QUEUE_TASK_DONE 5

#define WORK_QUEUE_TASK_CANCELED 6

#define WORK_QUEUE_FILE 1

#define WORK_QUEUE_BUFFER 2

#define WORK_QUEUE_REMOTECMD 3

#define WORK_QUEUE_FILE_PIECE 4

#define WORK_QUEUE_DIRECTORY 5

#define WORK_QUEUE_URL 6

#define WORK_QUEUE_ALLOCATION_MODE_FIXED 0

#define WORK_QUEUE_ALLOCATION_MODE_MAX 1

#define WORK_QUEUE_ALLOCATION_MODE_MIN_WASTE 2

#define WORK_QUEUE_ALLOCATION_MODE_MAX_THROUGHPUT 3

#define WORK_QUEUE_ALLOCATION_MODE_GREEDY_BUCKETING 4

#define WORK_QUEUE_ALLOCATION_MODE_EXHAUSTIVE_BUCKETING 5

#define WORK_QUEUE_ALLOCATION_MODE_DET_GREEDY_BUCKETING 6

#define WORK_QUEUE_ALLOCATION_MODE_DET_EXHAUSTIVE_BUCKETING 7

#define WORK_QUEUE_ALLOCATION_MODE_QUANTIZED_BUCKETING 8

#define WORK_QUEUE_TASK_ORDER_FIFO 0

#define WORK_QUEUE_TASK_ORDER_LIFO 1

#define WORK_QUEUE_MANAGER_MODE_STANDALONE 0

#define WORK_QUEUE_MANAGER_MODE_CATALOG 1

#define WORK_QUEUE_MASTER_MODE_STANDALONE 0

#define WORK_QUEUE_MASTER_MODE_CATALOG 1

#define WORK_QUEUE_DEFAULT_KEEPALIVE_INTERVAL 120

#define WORK_QUEUE_DEFAULT_KEEPALIVE_TIMEOUT 30

/**
 * A list of `list.h`.
 */
struct list;

/**
 * A queue whose master runs in this process. Several threads may use it.
 */
struct work_queue;

/**
 * The part of a task that only the library uses.
 */
struct work_queue_task_private;

typedef int work_queue_schedule_t;

typedef int work_queue_result_t;

/**
 * A task. It owns its texts and summaries. Times are in microseconds. Its lists are NULL, and transfers take no time of their own.
 */
struct work_queue_task {
  char *tag;
  char *command_line;
  work_queue_schedule_t worker_selection_algorithm;
  char *output;
  struct list *input_files;
  struct list *output_files;
  struct list *env_list;
  int taskid;
  int return_status;
  work_queue_result_t result;
  char *host;
  char *hostname;
  char *coprocess;
  char *category;
  int resource_request;
  double priority;
  int max_retries;
  int try_count;
  int exhausted_attempts;
  int fast_abort_count;
  uint64_t time_when_submitted;
  uint64_t time_when_done;
  int disk_allocation_exhausted;
  int64_t min_running_time;
  uint64_t time_when_commit_start;
  uint64_t time_when_commit_end;
  uint64_t time_when_retrieval;
  uint64_t time_workers_execute_last;
  uint64_t time_workers_execute_all;
  uint64_t time_workers_execute_exhaustion;
  uint64_t time_workers_execute_failure;
  int64_t bytes_received;
  int64_t bytes_sent;
  int64_t bytes_transferred;
  struct rmsummary *resources_allocated;
  struct rmsummary *resources_measured;
  struct rmsummary *resources_requested;
  char *monitor_output_directory;
  char *monitor_snapshot_file;
  struct list *features;
  uint64_t time_task_submit;
  uint64_t time_task_finish;
  uint64_t time_committed;
  uint64_t time_send_input_start;
  uint64_t time_send_input_finish;
  uint64_t time_receive_result_start;
  uint64_t time_receive_result_finish;
  uint64_t time_receive_output_start;
  uint64_t time_receive_output_finish;
  uint64_t time_execute_cmd_start;
  uint64_t time_execute_cmd_finish;
  uint64_t total_transfer_time;
  uint64_t cmd_execution_time;
  uint64_t total_cmd_execution_time;
  uint64_t total_cmd_exhausted_execute_time;
  uint64_t total_time_until_worker_failure;
  int64_t total_bytes_received;
  int64_t total_bytes_sent;
  int64_t total_bytes_transferred;
  uint64_t time_app_delay;
  struct work_queue_task_private *muster;
};

typedef int work_queue_file_type_t;

typedef int work_queue_file_flags_t;

typedef int work_queue_task_state_t;

typedef int work_queue_category_mode_t;

/**
 * Statistics. Times are in microseconds. Times of transfers, and the memory, disk and GPUs of workers are 0. Most fields from
 * `total_workers_connected` on are older names.
 */
struct work_queue_stats {
  int workers_connected;
  int workers_init;
  int workers_idle;
  int workers_busy;
  int workers_able;
  int workers_joined;
  int workers_removed;
  int workers_released;
  int workers_idled_out;
  int workers_fast_aborted;
  int workers_blocked;
  int workers_lost;
  int tasks_waiting;
  int tasks_on_workers;
  int tasks_running;
  int tasks_with_results;
  int tasks_submitted;
  int tasks_dispatched;
  int tasks_done;
  int tasks_failed;
  int tasks_cancelled;
  int tasks_exhausted_attempts;
  uint64_t time_when_started;
  uint64_t time_send;
  uint64_t time_receive;
  uint64_t time_send_good;
  uint64_t time_receive_good;
  uint64_t time_status_msgs;
  uint64_t time_internal;
  uint64_t time_polling;
  uint64_t time_application;
  uint64_t time_workers_execute;
  uint64_t time_workers_execute_good;
  uint64_t time_workers_execute_exhaustion;
  int64_t bytes_sent;
  int64_t bytes_received;
  double bandwidth;
  int capacity_tasks;
  int capacity_cores;
  int capacity_memory;
  int capacity_disk;
  int capacity_gpus;
  int capacity_instantaneous;
  int capacity_weighted;
  int64_t total_cores;
  int64_t total_memory;
  int64_t total_disk;
  int64_t committed_cores;
  int64_t committed_memory;
  int64_t committed_disk;
  int64_t max_cores;
  int64_t max_memory;
  int64_t max_disk;
  int64_t min_cores;
  int64_t min_memory;
  int64_t min_disk;
  double manager_load;
  int total_workers_connected;
  int total_workers_joined;
  int total_workers_removed;
  int total_workers_lost;
  int total_workers_idled_out;
  int total_workers_fast_aborted;
  int tasks_complete;
  int total_tasks_dispatched;
  int total_tasks_complete;
  int total_tasks_failed;
  int total_tasks_cancelled;
  int total_exhausted_attempts;
  uint64_t start_time;
  uint64_t total_send_time;
  uint64_t total_receive_time;
  uint64_t total_good_transfer_time;
  uint64_t total_execute_time;
  uint64_t total_good_execute_time;
  uint64_t total_exhausted_execute_time;
  int64_t total_bytes_sent;
  int64_t total_bytes_received;
  double capacity;
  double efficiency;
  double idle_percentage;
  int64_t total_gpus;
  int64_t committed_gpus;
  int64_t max_gpus;
  int64_t min_gpus;
  int port;
  int priority;
  int workers_ready;
  int workers_full;
  int total_worker_slots;
  int avg_capacity;
  int workers_blacklisted;
};

typedef int work_queue_file_t;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Creates a task that runs a line of `/bin/sh`.
 */
struct work_queue_task *work_queue_task_create(const char *command);

/**
 * Creates a task with the same specification.
 */
struct work_queue_task *work_queue_task_clone(const struct work_queue_task *task);

/**
 * Frees a task. One that is still in a queue is cancelled.
 */
void work_queue_task_delete(struct work_queue_task *task);

/**
 * Replaces the command.
 */
void work_queue_task_specify_command(struct work_queue_task *task, const char *command);

/**
 * Sets a text by which the program recognises the task.
 */
void work_queue_task_specify_tag(struct work_queue_task *task, const char *tag);

/**
 * Sets its category.
 */
void work_queue_task_specify_category(struct work_queue_task *task, const char *category);

/**
 * Sets its priority. Greater numbers run first.
 */
void work_queue_task_specify_priority(struct work_queue_task *task, double priority);

/**
 * Sets one of `WORK_QUEUE_SCHEDULE_*`.
 */
void work_queue_task_specify_algorithm(struct work_queue_task *task, work_queue_schedule_t algorithm);

/**
 * Prefers a host or site.
 */
void work_queue_task_specify_preferred_host(struct work_queue_task *task, const char *host);

/**
 * Runs it only on workers that have this feature.
 */
void work_queue_task_specify_feature(struct work_queue_task *task, const char *name);

/**
 * Sets a variable of its environment; with NULL, removes it.
 */
void work_queue_task_specify_environment_variable(struct work_queue_task *task, const char *name, const char *value);

/**
 * Sets its cores; below 0: those of its category, or one.
 */
void work_queue_task_specify_cores(struct work_queue_task *task, int cores);

/**
 * Sets its GPUs.
 */
void work_queue_task_specify_gpus(struct work_queue_task *task, int gpus);

/**
 * Limits its memory.
 */
void work_queue_task_specify_memory(struct work_queue_task *task, int64_t megabytes);

/**
 * Limits its disk space.
 */
void work_queue_task_specify_disk(struct work_queue_task *task, int64_t megabytes);

/**
 * Sets the time by which it must have ended, since 1970.
 */
void work_queue_task_specify_end_time(struct work_queue_task *task, int64_t microseconds);

/**
 * Limits its run time.
 */
void work_queue_task_specify_running_time(struct work_queue_task *task, int64_t microseconds);

/**
 * Limits its run time.
 */
void work_queue_task_specify_running_time_max(struct work_queue_task *task, int64_t seconds);

/**
 * Sets all resources that the summary knows.
 */
void work_queue_task_specify_resources(struct work_queue_task *task, const struct rmsummary *resources);

/**
 * Refused unless the time has passed at the submit: the task comes back as `WORK_QUEUE_RESULT_FORSAKEN`.
 */
void work_queue_task_specify_start_time_min(struct work_queue_task *task, int64_t microseconds);

/**
 * Refused: the task comes back as `WORK_QUEUE_RESULT_FORSAKEN`.
 */
void work_queue_task_specify_coprocess(struct work_queue_task *task, const char *name);

/**
 * Adds a file or directory as an input or output. This and the following calls return 1, or 0 on an error.
 */
int work_queue_task_specify_file(struct work_queue_task *task,
                                 const char *local,
                                 const char *remote,
                                 work_queue_file_type_t kind,
                                 work_queue_file_flags_t flags);

/**
 * Adds a directory. An input that is not `recursive` is an empty one.
 */
int work_queue_task_specify_directory(struct work_queue_task *task,
                                      const char *local,
                                      const char *remote,
                                      work_queue_file_type_t kind,
                                      work_queue_file_flags_t flags,
                                      int recursive);

/**
 * Adds the bytes of a file from `first` to `last` as an input.
 */
int work_queue_task_specify_file_piece(struct work_queue_task *task,
                                       const char *local,
                                       const char *remote,
                                       int64_t first,
                                       int64_t last,
                                       work_queue_file_type_t kind,
                                       work_queue_file_flags_t _flags);

/**
 * Adds an input with a copy of the `length` bytes at `data`.
 */
int work_queue_task_specify_buffer(struct work_queue_task *task, const char *data, int length, const char *remote, work_queue_file_flags_t _flags);

/**
 * Adds an input that `curl` downloads at the worker.
 */
int work_queue_task_specify_url(struct work_queue_task *task,
                                const char *url,
                                const char *remote,
                                work_queue_file_type_t kind,
                                work_queue_file_flags_t _flags);

/**
 * Adds an input that a command writes at the worker; `%%` is its name there.
 */
int work_queue_task_specify_file_command(struct work_queue_task *task,
                                         const char *command,
                                         const char *remote,
                                         work_queue_file_type_t kind,
                                         work_queue_file_flags_t _flags);

/**
 * An older form of `work_queue_task_specify_buffer`.
 */
int work_queue_task_specify_input_buf(struct work_queue_task *task, const char *data, int length, const char *remote);

/**
 * An older form of `work_queue_task_specify_file`.
 */
int work_queue_task_specify_input_file(struct work_queue_task *task, const char *local, const char *remote);

/**
 * An older form of `work_queue_task_specify_file`, with the remote name first.
 */
int work_queue_task_specify_output_file(struct work_queue_task *task, const char *remote, const char *local);

/**
 * Creates a queue. Port 0: `WORK_QUEUE_PORT`, one from `WORK_QUEUE_LOW_PORT` to `WORK_QUEUE_HIGH_PORT`, or any.
 */
struct work_queue *work_queue_create(int port);

/**
 * The same. Every link has TLS with Muster's own keys.
 */
struct work_queue *work_queue_ssl_create(int port, const char *key, const char *certificate);

/**
 * Ends a queue and its tasks. The program still frees the tasks.
 */
void work_queue_delete(struct work_queue *queue);

/**
 * Returns the port that workers connect to. A forked child may call it, to become a worker.
 */
int work_queue_port(struct work_queue *queue);

/**
 * Submits a task, which belongs to the queue until it comes back. Returns its id; 0 on an error. A task that cannot run comes back as
 * `WORK_QUEUE_RESULT_FORSAKEN`, with the reason as its output.
 */
int work_queue_submit(struct work_queue *queue, struct work_queue_task *task);

/**
 * Returns a task that has ended; NULL if none has within `timeout` seconds, or if there is none. Below 0: no limit.
 */
struct work_queue_task *work_queue_wait(struct work_queue *queue, int timeout);

/**
 * The same for the tasks of a tag; with NULL, for all.
 */
struct work_queue_task *work_queue_wait_for_tag(struct work_queue *queue, const char *tag, int timeout);

/**
 * `work_queue_wait` for fractions of seconds. Only Muster has it.
 */
struct work_queue_task *work_queue_wait_seconds(struct work_queue *queue, double seconds);

/**
 * Makes waits return NULL when a child process of the program has ended.
 */
void work_queue_enable_process_module(struct work_queue *queue);

/**
 * Returns whether all tasks have come back, or none can any more.
 */
int work_queue_empty(struct work_queue *queue);

/**
 * Returns whether more tasks would keep more workers busy.
 */
int work_queue_hungry(struct work_queue *queue);

/**
 * Returns one of `WORK_QUEUE_TASK_*`. A task that has come back is unknown.
 */
work_queue_task_state_t work_queue_task_state(struct work_queue *queue, int id);

/**
 * Cancels a task and returns it; NULL if there is none.
 */
struct work_queue_task *work_queue_cancel_by_taskid(struct work_queue *queue, int id);

/**
 * The same for the oldest task of a tag.
 */
struct work_queue_task *work_queue_cancel_by_tasktag(struct work_queue *queue, const char *tag);

/**
 * The same for the oldest of all tasks. Only Muster has it.
 */
struct work_queue_task *work_queue_cancel_oldest(struct work_queue *queue);

/**
 * Returns the name of one of `WORK_QUEUE_RESULT_*`.
 */
const char *work_queue_result_str(work_queue_result_t result);

/**
 * Returns its name, or NULL. The text lasts until the name changes.
 */
const char *work_queue_name(struct work_queue *queue);

/**
 * Sets the name by which workers find it, before the first task.
 */
void work_queue_specify_name(struct work_queue *queue, const char *name);

/**
 * Serves the workers that have this password, before the first task.
 */
void work_queue_specify_password(struct work_queue *queue, const char *password);

/**
 * The same with the contents of a file. Returns 1, or 0 on an error.
 */
int work_queue_specify_password_file(struct work_queue *queue, const char *path);

/**
 * Sets the catalog of Muster that has its name, before the first task.
 */
void work_queue_specify_catalog_server(struct work_queue *queue, const char *host, int port);

/**
 * The same for several replicas, separated by commas.
 */
void work_queue_specify_catalog_servers(struct work_queue *queue, const char *addresses);

/**
 * Writes statistics to a file. Returns 1, or 0 on an error.
 */
int work_queue_specify_log(struct work_queue *queue, const char *path);

/**
 * Writes the events of tasks to a file. Returns 1, or 0 on an error.
 */
int work_queue_specify_transactions_log(struct work_queue *queue, const char *path);

/**
 * Makes the id of the next task at least `least`, and returns it.
 */
int work_queue_specify_min_taskid(struct work_queue *queue, int least);

/**
 * Sets one of `WORK_QUEUE_SCHEDULE_*` for tasks without their own.
 */
void work_queue_specify_algorithm(struct work_queue *queue, work_queue_schedule_t algorithm);

/**
 * Sets one of `WORK_QUEUE_TASK_ORDER_*`.
 */
void work_queue_specify_task_order(struct work_queue *queue, int order);

/**
 * Aborts attempts after this multiple of their category's mean run time; 0: never. Returns 1 for 0, and 0 otherwise.
 */
int work_queue_activate_fast_abort(struct work_queue *queue, double multiplier);

/**
 * The same for one category; below 0: as for all.
 */
int work_queue_activate_fast_abort_category(struct work_queue *queue, const char *category, double multiplier);

/**
 * Sets one of `WORK_QUEUE_ALLOCATION_MODE_*`; NULL is the category "default". Returns 1, or 0 on an error.
 */
int work_queue_specify_category_mode(struct work_queue *queue, const char *category, work_queue_category_mode_t mode);

/**
 * Limits the tasks of a category that run at once; below 0: any number.
 */
void work_queue_specify_category_max_concurrent(struct work_queue *queue, const char *category, int most);

/**
 * Sets the most that a task gets, which one gets that asks for nothing.
 */
void work_queue_specify_max_resources(struct work_queue *queue, const struct rmsummary *resources);

/**
 * Sets the least that a task gets.
 */
void work_queue_specify_min_resources(struct work_queue *queue, const struct rmsummary *resources);

/**
 * Sets the most that a task of a category gets.
 */
void work_queue_specify_category_max_resources(struct work_queue *queue, const char *category, const struct rmsummary *resources);

/**
 * Sets the least that a task of a category gets.
 */
void work_queue_specify_category_min_resources(struct work_queue *queue, const char *category, const struct rmsummary *resources);

/**
 * Sets what a task of a category gets that asks for nothing.
 */
void work_queue_specify_category_first_allocation_guess(struct work_queue *queue, const char *category, const struct rmsummary *resources);

/**
 * Starts no more tasks at a host, worker or site.
 */
void work_queue_block_host(struct work_queue *queue, const char *host);

/**
 * The same for some seconds; below 1: until it is unblocked.
 */
void work_queue_block_host_with_timeout(struct work_queue *queue, const char *host, int64_t seconds);

/**
 * Starts tasks at a host again.
 */
void work_queue_unblock_host(struct work_queue *queue, const char *host);

/**
 * Starts tasks at all hosts again.
 */
void work_queue_unblock_all(struct work_queue *queue);

/**
 * Blocks or unblocks a host, and returns the number of workers with this name. They stay connected.
 */
int work_queue_specify_draining_by_hostname(struct work_queue *queue, const char *host, int drain);

/**
 * Sets a parameter. Returns 0, or -1 if there is none of this name.
 */
int work_queue_tune(struct work_queue *queue, const char *name, double value);

/**
 * Fills `stats`. A foreman counts as one worker.
 */
void work_queue_get_stats(struct work_queue *queue, struct work_queue_stats *stats);

/**
 * The same with the workers of foremen.
 */
void work_queue_get_stats_hierarchy(struct work_queue *queue, struct work_queue_stats *stats);

/**
 * The same for the tasks of a category.
 */
void work_queue_get_stats_category(struct work_queue *queue, const char *category, struct work_queue_stats *stats);

/**
 * Returns a list in JSON about the "queue", or its "tasks", "workers" or "categories". The caller frees it.
 */
char *work_queue_status(struct work_queue *queue, const char *request);

/**
 * Returns the `workers` of each number of `cores`, followed by NULL. The caller frees the summaries and the array.
 */
struct rmsummary **work_queue_workers_summary(struct work_queue *queue);

/**
 * Not needed: a changed file is another file in every cache.
 */
void work_queue_invalidate_cached_file(struct work_queue *_queue, const char *_local, work_queue_file_t _kind);

/**
 * Not needed: a queue with a name is in the catalog, if there is one.
 */
void work_queue_specify_manager_mode(struct work_queue *_queue, int _mode);

/**
 * Not needed: the statistics always have the capacity.
 */
void work_queue_specify_estimate_capacity_on(struct work_queue *_queue, int _on);

/**
 * Returns 1: tasks are always measured. With a directory it warns that no files are written.
 */
int work_queue_enable_monitoring(struct work_queue *_queue, const char *directory, int _watchdog);

/**
 * Returns 1, and warns that no time series are written.
 */
int work_queue_enable_monitoring_full(struct work_queue *_queue, const char *_directory, int _watchdog);

/**
 * Refused.
 */
int work_queue_enable_category_resource(struct work_queue *_queue, const char *_category, const char *_resource, int _on);

/**
 * Refused.
 */
void work_queue_initialize_categories(struct work_queue *_queue, const struct rmsummary *_most, const char *_path);

/**
 * Refused.
 */
int work_queue_shut_down_workers(struct work_queue *_queue, int _count);

/**
 * Refused, except for the default.
 */
void work_queue_specify_priority(struct work_queue *_queue, int priority);

/**
 * Refused, except for the default.
 */
void work_queue_specify_num_tasks_left(struct work_queue *_queue, int count);

/**
 * Refused, except for the default.
 */
void work_queue_specify_keepalive_interval(struct work_queue *_queue, int seconds);

/**
 * Refused, except for the default.
 */
void work_queue_specify_keepalive_timeout(struct work_queue *_queue, int seconds);

/**
 * Refused, except for the default.
 */
void work_queue_manager_preferred_connection(struct work_queue *_queue, const char *mode);

/**
 * Refused.
 */
void work_queue_specify_debug_path(struct work_queue *_queue, const char *_path);

/**
 * Refused, except for the default.
 */
void work_queue_specify_tlq_port(struct work_queue *_queue, int port);

/**
 * Refused.
 */
void work_queue_set_bandwidth_limit(struct work_queue *_queue, const char *_bandwidth);

/**
 * Refused.
 */
double work_queue_get_effective_bandwidth(struct work_queue *_queue);

/**
 * Refused. The caller frees the text.
 */
char *work_queue_get_worker_summary(struct work_queue *_queue);

/**
 * Refused, except for the default.
 */
void work_queue_task_specify_max_retries(struct work_queue_task *_task, int64_t retries);

/**
 * Refused, except for the default.
 */
void work_queue_task_specify_running_time_min(struct work_queue_task *_task, int64_t seconds);

/**
 * Refused.
 */
void work_queue_task_specify_monitor_output(struct work_queue_task *_task, const char *_directory);

/**
 * Refused.
 */
int work_queue_specify_snapshot_file(struct work_queue_task *_task, const char *_path);

/**
 * Refused. Returns NULL.
 */
char *work_queue_generate_disk_alloc_full_filename(const char *_directory, int _id);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* WORK_QUEUE_H */

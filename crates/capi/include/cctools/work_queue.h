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
 * The opaque list type from `list.h`.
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
 * A task, which owns its strings and summaries. Times are in microseconds. The list fields are
 * NULL, and transfer times are not measured separately.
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
 * Queue statistics. Times are in microseconds. Transfer times and the workers' memory, disk and
 * GPUs are always 0. Most fields from `total_workers_connected` on are Work Queue's aliases.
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
 * Creates a task that runs a command with `/bin/sh`.
 */
struct work_queue_task *work_queue_task_create(const char *command);

/**
 * Creates a task with the same specification.
 */
struct work_queue_task *work_queue_task_clone(const struct work_queue_task *task);

/**
 * Frees a task. If the task is still in a queue, it is cancelled.
 */
void work_queue_task_delete(struct work_queue_task *task);

/**
 * Replaces the command.
 */
void work_queue_task_specify_command(struct work_queue_task *task, const char *command);

/**
 * Sets a string that the application can use to identify the task.
 */
void work_queue_task_specify_tag(struct work_queue_task *task, const char *tag);

/**
 * Sets the task's category.
 */
void work_queue_task_specify_category(struct work_queue_task *task, const char *category);

/**
 * Sets the task's priority. Higher numbers run first.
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
 * Runs the task only on workers that have this feature.
 */
void work_queue_task_specify_feature(struct work_queue_task *task, const char *name);

/**
 * Sets an environment variable for the task. A NULL value removes the variable.
 */
void work_queue_task_specify_environment_variable(struct work_queue_task *task, const char *name, const char *value);

/**
 * Sets the number of CPU cores. A negative value selects the category's setting, or one core.
 */
void work_queue_task_specify_cores(struct work_queue_task *task, int cores);

/**
 * Sets the number of GPUs.
 */
void work_queue_task_specify_gpus(struct work_queue_task *task, int gpus);

/**
 * Limits the task's memory.
 */
void work_queue_task_specify_memory(struct work_queue_task *task, int64_t megabytes);

/**
 * Limits the task's disk space.
 */
void work_queue_task_specify_disk(struct work_queue_task *task, int64_t megabytes);

/**
 * Sets the task's deadline, measured from the Unix epoch.
 */
void work_queue_task_specify_end_time(struct work_queue_task *task, int64_t microseconds);

/**
 * Limits the task's run time.
 */
void work_queue_task_specify_running_time(struct work_queue_task *task, int64_t microseconds);

/**
 * Limits the task's run time.
 */
void work_queue_task_specify_running_time_max(struct work_queue_task *task, int64_t seconds);

/**
 * Requests every resource that is set in the summary.
 */
void work_queue_task_specify_resources(struct work_queue_task *task, const struct rmsummary *resources);

/**
 * Not supported for a time that is still in the future at submission: the task is then returned as
 * `WORK_QUEUE_RESULT_FORSAKEN`.
 */
void work_queue_task_specify_start_time_min(struct work_queue_task *task, int64_t microseconds);

/**
 * Not supported: the task is returned as `WORK_QUEUE_RESULT_FORSAKEN`.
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
 * Adds a directory. Without `recursive`, an input directory is created empty.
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
 * Adds an input that a command creates on the worker. In the command, `%%` is the file's name.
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
 * Creates a queue. With port 0, it uses `WORK_QUEUE_PORT`, a port between `WORK_QUEUE_LOW_PORT`
 * and `WORK_QUEUE_HIGH_PORT`, or any free port.
 */
struct work_queue *work_queue_create(int port);

/**
 * Equivalent to `work_queue_create`, because every connection uses TLS with Muster's own keys.
 */
struct work_queue *work_queue_ssl_create(int port, const char *key, const char *certificate);

/**
 * Deletes a queue and cancels its tasks. The caller must still free the tasks.
 */
void work_queue_delete(struct work_queue *queue);

/**
 * Returns the port that workers connect to. A forked child may call it, to become a worker.
 */
int work_queue_port(struct work_queue *queue);

/**
 * Submits a task and returns its id, or 0 on error. The queue owns the task until it is returned.
 * A task that cannot run is returned as `WORK_QUEUE_RESULT_FORSAKEN`, with the reason as its
 * output.
 */
int work_queue_submit(struct work_queue *queue, struct work_queue_task *task);

/**
 * Returns a finished task, or NULL if the queue is empty or no task ends within `timeout` seconds.
 * A negative timeout waits indefinitely.
 */
struct work_queue_task *work_queue_wait(struct work_queue *queue, int timeout);

/**
 * Like `work_queue_wait`, but only for tasks with this tag. NULL matches all tasks.
 */
struct work_queue_task *work_queue_wait_for_tag(struct work_queue *queue, const char *tag, int timeout);

/**
 * Like `work_queue_wait`, but accepts fractions of a second. This is a Muster extension.
 */
struct work_queue_task *work_queue_wait_seconds(struct work_queue *queue, double seconds);

/**
 * Makes the wait functions return NULL when a child process of the application has exited.
 */
void work_queue_enable_process_module(struct work_queue *queue);

/**
 * Returns whether all tasks have been returned, or no more can be returned.
 */
int work_queue_empty(struct work_queue *queue);

/**
 * Returns whether more tasks would keep more workers busy.
 */
int work_queue_hungry(struct work_queue *queue);

/**
 * Returns one of `WORK_QUEUE_TASK_*`. A task that was already returned is reported as unknown.
 */
work_queue_task_state_t work_queue_task_state(struct work_queue *queue, int id);

/**
 * Cancels a task and returns it; NULL if there is none.
 */
struct work_queue_task *work_queue_cancel_by_taskid(struct work_queue *queue, int id);

/**
 * Cancels and returns the oldest task with this tag, or NULL if there is none.
 */
struct work_queue_task *work_queue_cancel_by_tasktag(struct work_queue *queue, const char *tag);

/**
 * Cancels and returns the oldest task, or NULL if there is none. This is a Muster extension.
 */
struct work_queue_task *work_queue_cancel_oldest(struct work_queue *queue);

/**
 * Returns the name of one of `WORK_QUEUE_RESULT_*`.
 */
const char *work_queue_result_str(work_queue_result_t result);

/**
 * Returns the queue's name, or NULL. The string is valid until the name changes.
 */
const char *work_queue_name(struct work_queue *queue);

/**
 * Sets the name that workers use to find the queue. Call this before submitting any task.
 */
void work_queue_specify_name(struct work_queue *queue, const char *name);

/**
 * Sets the password that workers must have. Call this before submitting any task.
 */
void work_queue_specify_password(struct work_queue *queue, const char *password);

/**
 * Like `work_queue_specify_password`, but reads a file. Returns 1, or 0 on error.
 */
int work_queue_specify_password_file(struct work_queue *queue, const char *path);

/**
 * Sets the Muster catalog to register with. Call this before submitting any task.
 */
void work_queue_specify_catalog_server(struct work_queue *queue, const char *host, int port);

/**
 * Like `work_queue_specify_catalog_server`, for a comma-separated list of replicas.
 */
void work_queue_specify_catalog_servers(struct work_queue *queue, const char *addresses);

/**
 * Writes statistics to a file. Returns 1, or 0 on an error.
 */
int work_queue_specify_log(struct work_queue *queue, const char *path);

/**
 * Logs task events to a file. Returns 1, or 0 on an error.
 */
int work_queue_specify_transactions_log(struct work_queue *queue, const char *path);

/**
 * Makes the id of the next task at least `least`, and returns it.
 */
int work_queue_specify_min_taskid(struct work_queue *queue, int least);

/**
 * Sets the default scheduling algorithm: one of `WORK_QUEUE_SCHEDULE_*`.
 */
void work_queue_specify_algorithm(struct work_queue *queue, work_queue_schedule_t algorithm);

/**
 * Sets one of `WORK_QUEUE_TASK_ORDER_*`.
 */
void work_queue_specify_task_order(struct work_queue *queue, int order);

/**
 * Aborts attempts that exceed this multiple of their category's mean run time. A multiple of 0
 * disables fast abort and returns 1; other values return 0.
 */
int work_queue_activate_fast_abort(struct work_queue *queue, double multiplier);

/**
 * Sets the fast abort multiple for one category. A negative value selects the queue's setting.
 */
int work_queue_activate_fast_abort_category(struct work_queue *queue, const char *category, double multiplier);

/**
 * Sets one of `WORK_QUEUE_ALLOCATION_MODE_*`; NULL is the category "default". Returns 1, or 0 on an error.
 */
int work_queue_specify_category_mode(struct work_queue *queue, const char *category, work_queue_category_mode_t mode);

/**
 * Limits how many tasks of a category run at once. A negative value means no limit.
 */
void work_queue_specify_category_max_concurrent(struct work_queue *queue, const char *category, int most);

/**
 * Sets the maximum resources per task. A task that requests nothing gets this maximum.
 */
void work_queue_specify_max_resources(struct work_queue *queue, const struct rmsummary *resources);

/**
 * Sets the minimum resources per task.
 */
void work_queue_specify_min_resources(struct work_queue *queue, const struct rmsummary *resources);

/**
 * Sets the maximum resources per task in a category.
 */
void work_queue_specify_category_max_resources(struct work_queue *queue, const char *category, const struct rmsummary *resources);

/**
 * Sets the minimum resources per task in a category.
 */
void work_queue_specify_category_min_resources(struct work_queue *queue, const char *category, const struct rmsummary *resources);

/**
 * Sets the resources for tasks in a category that request none.
 */
void work_queue_specify_category_first_allocation_guess(struct work_queue *queue, const char *category, const struct rmsummary *resources);

/**
 * Stops starting tasks on a host, worker or site.
 */
void work_queue_block_host(struct work_queue *queue, const char *host);

/**
 * Blocks a host for a number of seconds. A value below 1 blocks it until it is unblocked.
 */
void work_queue_block_host_with_timeout(struct work_queue *queue, const char *host, int64_t seconds);

/**
 * Allows tasks to start on a blocked host again.
 */
void work_queue_unblock_host(struct work_queue *queue, const char *host);

/**
 * Unblocks all hosts.
 */
void work_queue_unblock_all(struct work_queue *queue);

/**
 * Blocks or unblocks a host, and returns the number of workers with this name. The workers stay
 * connected.
 */
int work_queue_specify_draining_by_hostname(struct work_queue *queue, const char *host, int drain);

/**
 * Sets a tuning parameter. Returns 0, or -1 if the name is unknown.
 */
int work_queue_tune(struct work_queue *queue, const char *name, double value);

/**
 * Fills `stats`. A foreman counts as one worker.
 */
void work_queue_get_stats(struct work_queue *queue, struct work_queue_stats *stats);

/**
 * Like `work_queue_get_stats`, but includes the workers connected to foremen.
 */
void work_queue_get_stats_hierarchy(struct work_queue *queue, struct work_queue_stats *stats);

/**
 * Fills in the statistics for the tasks of one category.
 */
void work_queue_get_stats_category(struct work_queue *queue, const char *category, struct work_queue_stats *stats);

/**
 * Returns a JSON list, which the caller must free. `request` is "queue", "tasks", "workers" or
 * "categories".
 */
char *work_queue_status(struct work_queue *queue, const char *request);

/**
 * Returns a NULL-terminated array that gives the number of `workers` for each number of `cores`.
 * The caller must free the summaries and the array.
 */
struct rmsummary **work_queue_workers_summary(struct work_queue *queue);

/**
 * Does nothing, because caches identify files by their contents.
 */
void work_queue_invalidate_cached_file(struct work_queue *_queue, const char *_local, work_queue_file_t _kind);

/**
 * Does nothing, because a named queue always registers with the catalog, if there is one.
 */
void work_queue_specify_manager_mode(struct work_queue *_queue, int _mode);

/**
 * Does nothing, because the statistics always include the capacity.
 */
void work_queue_specify_estimate_capacity_on(struct work_queue *_queue, int _on);

/**
 * Returns 1, because tasks are always measured. If a directory is given, warns that no files are
 * written to it.
 */
int work_queue_enable_monitoring(struct work_queue *_queue, const char *directory, int _watchdog);

/**
 * Returns 1, and warns that no time series are written.
 */
int work_queue_enable_monitoring_full(struct work_queue *_queue, const char *_directory, int _watchdog);

/**
 * Not supported.
 */
int work_queue_enable_category_resource(struct work_queue *_queue, const char *_category, const char *_resource, int _on);

/**
 * Not supported.
 */
void work_queue_initialize_categories(struct work_queue *_queue, const struct rmsummary *_most, const char *_path);

/**
 * Not supported.
 */
int work_queue_shut_down_workers(struct work_queue *_queue, int _count);

/**
 * Only the default value is supported.
 */
void work_queue_specify_priority(struct work_queue *_queue, int priority);

/**
 * Only the default value is supported.
 */
void work_queue_specify_num_tasks_left(struct work_queue *_queue, int count);

/**
 * Only the default value is supported.
 */
void work_queue_specify_keepalive_interval(struct work_queue *_queue, int seconds);

/**
 * Only the default value is supported.
 */
void work_queue_specify_keepalive_timeout(struct work_queue *_queue, int seconds);

/**
 * Only the default value is supported.
 */
void work_queue_manager_preferred_connection(struct work_queue *_queue, const char *mode);

/**
 * Not supported.
 */
void work_queue_specify_debug_path(struct work_queue *_queue, const char *_path);

/**
 * Only the default value is supported.
 */
void work_queue_specify_tlq_port(struct work_queue *_queue, int port);

/**
 * Not supported.
 */
void work_queue_set_bandwidth_limit(struct work_queue *_queue, const char *_bandwidth);

/**
 * Not supported.
 */
double work_queue_get_effective_bandwidth(struct work_queue *_queue);

/**
 * Not supported. The caller must free the returned string.
 */
char *work_queue_get_worker_summary(struct work_queue *_queue);

/**
 * Only the default value is supported.
 */
void work_queue_task_specify_max_retries(struct work_queue_task *_task, int64_t retries);

/**
 * Only the default value is supported.
 */
void work_queue_task_specify_running_time_min(struct work_queue_task *_task, int64_t seconds);

/**
 * Not supported.
 */
void work_queue_task_specify_monitor_output(struct work_queue_task *_task, const char *_directory);

/**
 * Not supported.
 */
int work_queue_specify_snapshot_file(struct work_queue_task *_task, const char *_path);

/**
 * Not supported. Returns NULL.
 */
char *work_queue_generate_disk_alloc_full_filename(const char *_directory, int _id);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* WORK_QUEUE_H */

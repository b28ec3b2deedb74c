/* Muster runs a program thousands of times, on this host and on clusters.
 *
 *     cc program.c $(pkg-config --cflags --libs muster)
 *
 * Errors   A call that returns an int returns MUSTER_OK or the code of an error, unless it says otherwise. One that returns a
 *          pointer returns NULL on an error. muster_error_code and muster_error_text then say why.
 * Memory   The caller owns each queue, task and result that it gets, and frees it by the call of its type, which accepts NULL.
 *          The three may be freed in any order. The library copies all arguments that it keeps.
 * Threads  Any thread may use any object, also at the same time as others, until it is freed.
 * Signals  The library installs no handlers, its threads block all signals, and it prints nothing.
 * fork     In the child, calls on a queue of the parent fail with MUSTER_FORKED. The parent is unaffected.
 * Workers  Local workers run muster from MUSTER_BIN, the library's directory, ../bin or PATH.
 */

#ifndef MUSTER_H
#define MUSTER_H

/* Written by cbindgen from the sources in crates/capi/src. */

#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

/**
 * The call has succeeded.
 */
#define MUSTER_OK 0

/**
 * No task ended before the timeout.
 */
#define MUSTER_TIMEOUT 1

/**
 * There is no task to wait for.
 */
#define MUSTER_EMPTY 2

/**
 * An argument is NULL, invalid or beyond a limit.
 */
#define MUSTER_INVALID 3

/**
 * An input cannot be read.
 */
#define MUSTER_FILE 4

/**
 * A port, one of the queue's files or the `muster` executable is unavailable.
 */
#define MUSTER_SYSTEM 5

/**
 * The master is not found, or refuses the connection.
 */
#define MUSTER_UNREACHABLE 6

/**
 * The queue has lost its master.
 */
#define MUSTER_FAILED 7

/**
 * The queue belongs to the process from which this one was forked.
 */
#define MUSTER_FORKED 8

/**
 * A queue of tasks.
 */
typedef struct muster_queue muster_queue;

/**
 * A command with its files and resources. It can be submitted any number of times, to any queue.
 */
typedef struct muster_task muster_task;

/**
 * The bytes that a task wrote to a stream, followed by a NUL.
 */
typedef struct muster_bytes {
  char *data;
  size_t length;
} muster_bytes;

/**
 * The read-only result of a task. Later releases may add fields at the end.
 */
typedef struct muster_result {
  /**
   * The number that `muster_submit` returned.
   */
  int64_t id;
  /**
   * 1 if the command exited with status 0 and all its outputs were delivered.
   */
  int ok;
  /**
   * The exit status, 128 plus the signal number, or -1 if the task failed for another reason.
   */
  int exit_code;
  /**
   * How the task ended: done, exit, signal, cancelled, time_limit, exhausted, not_found,
   * input_missing, output_missing, ...
   */
  char *kind;
  /**
   * The file or resource concerned, or "".
   */
  char *detail;
  /**
   * The task's tag, or NULL.
   */
  char *tag;
  /**
   * Standard output.
   */
  struct muster_bytes output;
  /**
   * Standard error.
   */
  struct muster_bytes errors;
  /**
   * The site that ran the task, or "".
   */
  char *site;
  /**
   * The worker that ran the task.
   */
  char *worker;
  /**
   * The number of attempts.
   */
  int64_t attempts;
  /**
   * The run time of the last attempt.
   */
  double seconds;
  /**
   * The CPU time of the last attempt.
   */
  double cpu_seconds;
  /**
   * The peak memory use of the last attempt.
   */
  int64_t memory_bytes;
  /**
   * The name and the actual path of each downloaded file, each followed by a NUL. An output that
   * may not replace an existing file has a suffix in its path.
   */
  struct muster_bytes files;
} muster_result;

/**
 * Statistics of a queue.
 */
typedef struct muster_stats {
  /**
   * Tasks that this queue has submitted.
   */
  int64_t submitted;
  /**
   * Tasks whose results `muster_wait` has returned.
   */
  int64_t returned;
  /**
   * Returned tasks that did not succeed.
   */
  int64_t failed;
  /**
   * Tasks of the whole project that wait for a worker.
   */
  int64_t waiting;
  /**
   * Tasks of the whole project that are assigned to a worker or site.
   */
  int64_t running;
  /**
   * Connected workers, including the workers at sites.
   */
  int64_t workers;
  /**
   * Total CPU cores of the connected workers.
   */
  int64_t cores;
} muster_stats;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns the error code of this thread's most recent call that can fail.
 */
int muster_error_code(void);

/**
 * Returns the error message of this thread's most recent call that can fail, or "" if the call
 * succeeded. The string is valid until this thread's next call that can fail.
 */
const char *muster_error_text(void);

/**
 * Creates a task that runs a command with `/bin/sh` on one CPU core. To run a program without a
 * shell, pass NULL and call `muster_task_add_word`.
 */
struct muster_task *muster_task_create(const char *line);

/**
 * Frees a task. Copies that were already submitted are not affected.
 */
void muster_task_free(struct muster_task *task);

/**
 * Appends to the command: first the program, then one argument per call. No shell is involved.
 */
int muster_task_add_word(muster_task *task, const char *word);

/**
 * Sets the option that `muster submit` calls `name`. The value has the same syntax as on the
 * command line; pass NULL for a switch. Dashes and underscores are interchangeable in `name`. For
 * the options in the first two rows, each call adds a value.
 *
 *   files         input  unpack  url  piece  output  output-on-success  output-on-failure  output-at-site  output-to  checkpoint
 *   lists         feature  resource  prefer  exclude  exclude-input  env  after  after-end  after-failure  input-from
 *   values        software  output-dir  cores  memory  disk  gpus  allocation  time-limit  grace  jobs  delay  keep-failed
 *                 priority  retries  category  fast-abort  speculate  algorithm  checkpoint-every  key  shell  nodes
 *   switches      allow-unchanged  in-place  sandbox  env-all  speculate  side-effects
 *
 * Placeholders are not expanded. Refer to other tasks by the numbers that `muster_submit`
 * returned, for example "3", "1-10,12" or "3:result.dat". Submit a task with `input-from` before
 * `muster_wait` returns the task that produces the file. `jobs` and `delay` apply to the queue's
 * tasks that have the same category and options. `muster_submit` rejects conflicting options.
 */
int muster_task_set_option(muster_task *task, const char *name, const char *value);

/**
 * Adds a file, directory or URL as an input, which is read when the task is submitted. The task
 * sees it as `name`, or under the base name of `path` if `name` is NULL.
 */
int muster_task_add_input(muster_task *task, const char *path, const char *name);

/**
 * Declares a file or directory that the task must write as `name`. It is downloaded to `path`,
 * regardless of `output-dir`. If `name` is NULL, the base name of `path` is used.
 */
int muster_task_add_output(muster_task *task, const char *path, const char *name);

/**
 * Adds an input file with a copy of the `length` bytes at `data`.
 */
int muster_task_add_buffer(muster_task *task, const void *data, size_t length, const char *name);

/**
 * Sets an environment variable for the task.
 */
int muster_task_set_env(muster_task *task, const char *name, const char *value);

/**
 * Sets the features that the task's worker must have, separated by spaces.
 */
int muster_task_set_features(muster_task *task, const char *names);

/**
 * Sets a string that is returned with the task's result.
 */
int muster_task_set_tag(muster_task *task, const char *tag);

/**
 * Sets the task's category. Tasks in the same category share run time statistics.
 */
int muster_task_set_category(muster_task *task, const char *category);

/**
 * Sets the number of CPU cores, which may be a fraction.
 */
int muster_task_set_cores(muster_task *task, double cores);

/**
 * Sets the number of whole GPUs. To share a GPU, set the option "gpus" to a fraction such as
 * "0.25".
 */
int muster_task_set_gpus(muster_task *task, int gpus);

/**
 * Limits the task's memory; 0 means no limit.
 */
int muster_task_set_memory(muster_task *task, int64_t bytes);

/**
 * Limits the task's disk space; 0 means no limit.
 */
int muster_task_set_disk(muster_task *task, int64_t bytes);

/**
 * Limits the task's run time; 0 means no limit.
 */
int muster_task_set_time_limit(muster_task *task, double seconds);

/**
 * Sets the task's priority. Higher numbers run first.
 */
int muster_task_set_priority(muster_task *task, int priority);

/**
 * Sets how many times a failed task is retried. Losing a worker does not use up a retry.
 */
int muster_task_set_retries(muster_task *task, int retries);

/**
 * Frees a result and its strings.
 */
void muster_result_free(struct muster_result *result);

/**
 * Creates a private queue with one worker on this host. If `cores` is 0, the worker uses all CPU
 * cores.
 */
struct muster_queue *muster_queue_local(int cores);

/**
 * Creates a queue whose master runs in this process and accepts workers and foremen that have the
 * user's keys. They find the master by its port, or by `project` if that is not NULL. If `port` is
 * 0, a free port is chosen.
 */
struct muster_queue *muster_queue_listen(const char *project, int port);

/**
 * Connects to a running master, given as a project name or HOST:PORT. The queue tolerates losing
 * the connection for up to a minute at a time.
 */
struct muster_queue *muster_queue_connect(const char *project);

/**
 * Frees a queue. No other thread may be using it. If the queue started its own master and workers,
 * they are stopped together with their tasks. Tasks at a separate master keep running.
 */
void muster_queue_free(struct muster_queue *queue);

/**
 * Returns the port of the queue's master, or 0 on error.
 */
int muster_queue_port(muster_queue *queue);

/**
 * Starts workers on this host. They stop when the queue is freed.
 */
int muster_add_workers(muster_queue *queue, int workers, int cores);

/**
 * Submits a copy of a task. Returns the task's number, starting at 1, or 0 on error.
 */
int64_t muster_submit(muster_queue *queue, muster_task *task);

/**
 * Waits until the master has written all submitted tasks to disk.
 */
int muster_flush(muster_queue *queue);

/**
 * Returns the next result, after downloading its output files. Waits for at most `seconds`, or
 * indefinitely if `seconds` is negative. Signals do not interrupt the wait. If there is no result,
 * returns NULL and sets the error code to `MUSTER_TIMEOUT`, `MUSTER_EMPTY` or another error.
 */
struct muster_result *muster_wait(muster_queue *queue, double seconds);

/**
 * Changes an option of an unfinished task, like `muster update`. For example, pass "memory" with
 * "8G", or "hold" with NULL.
 */
int muster_update(muster_queue *queue, int64_t id, const char *name, const char *value);

/**
 * Cancels a task. `muster_wait` still returns a result for the task, of the kind "cancelled"
 * unless the task had already ended.
 */
int muster_cancel(muster_queue *queue, int64_t id);

/**
 * Fills `stats`.
 */
int muster_get_stats(muster_queue *queue, struct muster_stats *stats);

/**
 * Runs `*count` commands with `/bin/sh` and waits for all of them. All arguments are pointers,
 * because R's `.C` interface requires that.
 *
 * `*project` names a running project, or is "" to run on this host. `inputs` and `outputs` each
 * hold one string per command, with paths separated by newlines. `codes` must have space for
 * `*count + 1` numbers: the error code of this call, then the `exit_code` of each command.
 */
void muster_run_all(const char *const *project, const int *count, const char *const *lines, const char *const *inputs, const char *const *outputs, int *codes);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* MUSTER_H */

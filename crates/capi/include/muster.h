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
 * fork     In the child, calls on a queue of the parent fail with MUSTER_FORKED. The parent goes on.
 * Workers  Those on this host run the program muster: MUSTER_BIN, or the one beside the library or in ../bin, or the one in PATH.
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
 * No task has ended within the time.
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
 * A port, a file of the queue or the program `muster` cannot be had.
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
 * What a task has written to a stream. A NUL follows the bytes.
 */
typedef struct muster_bytes {
  char *data;
  size_t length;
} muster_bytes;

/**
 * The result of a task, for reading only. Later releases may add fields at the end.
 */
typedef struct muster_result {
  /**
   * The number that `muster_submit` returned.
   */
  int64_t id;
  /**
   * 1 if the command has ended with 0 and all its outputs are in place.
   */
  int ok;
  /**
   * The exit code; 128 plus the number of a signal; -1 if the task has failed otherwise.
   */
  int exit_code;
  /**
   * The end in one word: done, exit, signal, cancelled, time_limit, exhausted, not_found, input_missing, output_missing, ...
   */
  char *kind;
  /**
   * The file or resource concerned, or "".
   */
  char *detail;
  /**
   * Its tag, or NULL.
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
   * The site that ran it, or "".
   */
  char *site;
  /**
   * The worker there.
   */
  char *worker;
  /**
   * The number of attempts.
   */
  int64_t attempts;
  /**
   * The run time of the last one.
   */
  double seconds;
  /**
   * Its processor time.
   */
  double cpu_seconds;
  /**
   * The most memory that it had.
   */
  int64_t memory_bytes;
} muster_result;

/**
 * The numbers of a queue.
 */
typedef struct muster_stats {
  /**
   * Tasks that this queue has submitted.
   */
  int64_t submitted;
  /**
   * Those whose results `muster_wait` has returned.
   */
  int64_t returned;
  /**
   * Those of the results that are not ok.
   */
  int64_t failed;
  /**
   * Tasks of the whole project that wait for a worker.
   */
  int64_t waiting;
  /**
   * Those that a worker or site has.
   */
  int64_t running;
  /**
   * Connected workers, those of sites included.
   */
  int64_t workers;
  /**
   * Their cores.
   */
  int64_t cores;
} muster_stats;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns the code of this thread's last call that can fail.
 */
int muster_error_code(void);

/**
 * Returns a sentence about that call; "" if it has succeeded. The text lasts until this thread's next call that can fail.
 */
const char *muster_error_text(void);

/**
 * Creates a task with one core that runs a line of `/bin/sh`. With NULL, `muster_task_add_word` gives the command.
 */
struct muster_task *muster_task_create(const char *line);

/**
 * Frees a task. What was submitted goes on.
 */
void muster_task_free(struct muster_task *task);

/**
 * Adds the program, and then each argument. No shell reads them.
 */
int muster_task_add_word(muster_task *task, const char *word);

/**
 * Sets the option that `muster submit` has under `name`, to a text that means what it means there. Dashes and underscores are alike
 * in `name`. A switch takes NULL. Options in the first two rows get one more value with each call.
 *
 *   files         input  unpack  url  piece  output  output-on-success  output-on-failure  output-at-site  output-to  checkpoint
 *   lists         feature  resource  prefer  exclude  exclude-input  env  after  after-end  after-failure  input-from
 *   values        software  output-dir  cores  memory  disk  gpus  allocation  time-limit  grace  jobs  delay  keep-failed
 *                 priority  retries  category  fast-abort  speculate  algorithm  checkpoint-every  key  shell
 *   switches      allow-unchanged  in-place  env-all  speculate  side-effects
 *
 * Texts have no placeholders. Tasks are named by the numbers that `muster_submit` has returned: "3", "1-10,12", "3:result.dat". Submit
 * a task with `input-from` before `muster_wait` returns the other one. `jobs` and `delay` count the tasks of a queue that have the same
 * category and options. `muster_submit` refuses options that exclude each other.
 */
int muster_task_set_option(muster_task *task, const char *name, const char *value);

/**
 * Adds a file, directory or URL as an input, which is read at the submit. `name` is its name for the task; NULL: the last part of `path`.
 */
int muster_task_add_input(muster_task *task, const char *path, const char *name);

/**
 * Adds a file or directory that the task must write as `name`, and that comes back to `path`, whatever `output-dir` says. NULL: the
 * last part of `path`.
 */
int muster_task_add_output(muster_task *task, const char *path, const char *name);

/**
 * Adds an input file with a copy of the `length` bytes at `data`.
 */
int muster_task_add_buffer(muster_task *task, const void *data, size_t length, const char *name);

/**
 * Sets a variable of its environment.
 */
int muster_task_set_env(muster_task *task, const char *name, const char *value);

/**
 * Sets the features that its worker must have, separated by blanks.
 */
int muster_task_set_features(muster_task *task, const char *names);

/**
 * Sets a text that comes back with its result.
 */
int muster_task_set_tag(muster_task *task, const char *tag);

/**
 * Sets its category. Tasks of one category share their statistics of run times.
 */
int muster_task_set_category(muster_task *task, const char *category);

/**
 * Sets its cores, which may be a fraction.
 */
int muster_task_set_cores(muster_task *task, double cores);

/**
 * Sets its whole GPUs. The option "gpus" also takes a share of one, such as "0.25".
 */
int muster_task_set_gpus(muster_task *task, int gpus);

/**
 * Limits its memory; 0: no limit.
 */
int muster_task_set_memory(muster_task *task, int64_t bytes);

/**
 * Limits its disk space; 0: no limit.
 */
int muster_task_set_disk(muster_task *task, int64_t bytes);

/**
 * Limits its run time; 0: no limit.
 */
int muster_task_set_time_limit(muster_task *task, double seconds);

/**
 * Sets its priority. Greater numbers run first.
 */
int muster_task_set_priority(muster_task *task, int priority);

/**
 * Sets how often it runs again after a failure. The loss of a worker is no failure.
 */
int muster_task_set_retries(muster_task *task, int retries);

/**
 * Frees a result with its texts.
 */
void muster_result_free(struct muster_result *result);

/**
 * Creates a queue with a worker on this host, which nothing else reaches. `cores` 0: all that the host has.
 */
struct muster_queue *muster_queue_local(int cores);

/**
 * Creates a queue whose master runs in this process, for workers and foremen with the user's keys. They find it by its port, or by
 * `project` unless that is NULL. `port` 0: any.
 */
struct muster_queue *muster_queue_listen(const char *project, int port);

/**
 * Creates a queue at a running master, given by its project or as HOST:PORT. The master may be away for a minute at a time.
 */
struct muster_queue *muster_queue_connect(const char *project);

/**
 * Frees a queue that no other thread uses. Its own master and workers end, with their tasks. Tasks at a running master go on.
 */
void muster_queue_free(struct muster_queue *queue);

/**
 * Returns the port of its master; 0 on an error.
 */
int muster_queue_port(muster_queue *queue);

/**
 * Starts workers on this host, which end with the queue.
 */
int muster_add_workers(muster_queue *queue, int workers, int cores);

/**
 * Submits a copy of a task. Returns its number, which begins at 1; 0 on an error.
 */
int64_t muster_submit(muster_queue *queue, muster_task *task);

/**
 * Waits until the master has all submitted tasks on its disk.
 */
int muster_flush(muster_queue *queue);

/**
 * Returns the next result, whose output files are in place. Waits for `seconds` at most; below 0: without a limit. Signals do not end the
 * wait. Without a result it returns NULL, and the code is `MUSTER_TIMEOUT`, `MUSTER_EMPTY` or that of an error.
 */
struct muster_result *muster_wait(muster_queue *queue, double seconds);

/**
 * Cancels a task. Its result comes like any other: of the kind "cancelled", unless it has ended before.
 */
int muster_cancel(muster_queue *queue, int64_t id);

/**
 * Fills `stats`.
 */
int muster_get_stats(muster_queue *queue, struct muster_stats *stats);

/**
 * Runs `*count` lines of `/bin/sh` and waits for all. All arguments are pointers, as the `.C` of R needs them.
 *
 * `*project` is a running project, or "" for this host. `inputs` and `outputs` have a text for each line: its paths, separated by
 * newlines. `codes` has room for `*count + 1` numbers: the code of this call, then the `exit_code` of each line.
 */
void muster_run_all(const char *const *project, const int *count, const char *const *lines, const char *const *inputs, const char *const *outputs, int *codes);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* MUSTER_H */

/* muster.h: results, errors, threads, signals and fork. It prints nothing unless it fails. */
#include <assert.h>
#include <muster.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

static muster_queue *queue;

static muster_result *run(muster_task *task) {
    int64_t id = muster_submit(queue, task);
    muster_task_free(task);
    muster_result *result = muster_wait(queue, -1);
    assert(result && result->id == id);
    return result;
}

static void streams_and_files_are_bytes(void) {
    muster_task *task = muster_task_create("cat in; cp in out; chmod 640 out; touch -d @1577836800 out; echo $WORD $CORES >&2; exit 3");
    assert(!muster_task_add_buffer(task, "a\0b", 3, "in") && !muster_task_add_output(task, "caf\xe9", "out"));
    assert(!muster_task_set_env(task, "WORD", "w") && !muster_task_set_cores(task, 2) && !muster_task_set_retries(task, 1));
    muster_result *result = run(task);
    assert(!result->ok && result->exit_code == 3 && result->attempts == 2 && !result->tag);
    assert(result->output.length == 3 && !memcmp(result->output.data, "a\0b", 4) && !strcmp(result->errors.data, "w 2\n"));
    struct stat found;
    assert(!stat("caf\xe9", &found) && (found.st_mode & 0777) == 0640 && found.st_mtime == 1577836800);
    muster_result_free(result);
}

static void errors_have_codes_and_texts(void) {
    muster_task *task = muster_task_create("true");
    assert(muster_task_add_input(task, "a", "../a") == MUSTER_INVALID && muster_task_set_memory(task, -1) == MUSTER_INVALID);
    assert(!muster_task_add_input(task, "absent", NULL) && !*muster_error_text());
    assert(!muster_submit(queue, task) && muster_error_code() == MUSTER_FILE && strstr(muster_error_text(), "absent"));
    assert(!muster_wait(queue, -1) && muster_error_code() == MUSTER_EMPTY);
    assert(!muster_queue_connect("unknown") && muster_error_code() == MUSTER_UNREACHABLE);
    muster_task_free(task);
}

static void a_task_is_cancelled_and_a_forked_process_changes_nothing(void) {
    muster_task *task = muster_task_create("sleep 100");
    int64_t id = muster_submit(queue, task);
    assert(!muster_wait(queue, 0.01) && muster_error_code() == MUSTER_TIMEOUT);
    muster_result *result;
    assert(!muster_update(queue, id, "priority", "5") && muster_update(queue, id, "category", "other"));
    assert(!muster_cancel(queue, id) && (result = muster_wait(queue, -1)) && !strcmp(result->kind, "cancelled"));
    muster_result_free(result);
    muster_task_free(task);
    /* The allocator of AddressSanitizer may be locked for ever in a forked process. */
#ifndef __SANITIZE_ADDRESS__
    int status;
    pid_t child = fork();
    if (!child) {
        int code = muster_flush(queue);
        muster_queue_free(queue);
        _exit(code);
    }
    assert(waitpid(child, &status, 0) == child && WEXITSTATUS(status) == MUSTER_FORKED);
#endif
}

static void *submit_and_wait(void *task) {
    for (int round = 0; round < 25; round++) {
        assert(muster_submit(queue, task));
        muster_result *result = muster_wait(queue, -1);
        assert(result && result->ok);
        muster_result_free(result);
    }
    return NULL;
}

static void threads_share_a_queue(void) {
    muster_task *task = muster_task_create("/bin/true");
    pthread_t threads[4];
    for (int at = 0; at < 4; at++) pthread_create(&threads[at], NULL, submit_and_wait, task);
    for (int at = 0; at < 4; at++) pthread_join(threads[at], NULL);
    muster_task_free(task);
    muster_stats stats;
    assert(!muster_get_stats(queue, &stats) && stats.returned == 102 && stats.failed == 2 && stats.workers == 1 && stats.cores == 2);
}

static void options_have_the_names_and_texts_of_the_command_line(void) {
    muster_task *first = muster_task_create("echo $MEMORY > made"), *second = muster_task_create("cat made");
    assert(muster_task_set_option(first, "colour", "red") == MUSTER_INVALID && muster_task_set_option(first, "memory", NULL) == MUSTER_INVALID);
    assert(muster_task_set_option(first, "key", NULL) == MUSTER_INVALID);
    assert(!muster_task_set_option(first, "memory", "64") && !muster_task_set_option(first, "time_limit", "1:30"));
    assert(!muster_task_set_option(first, "output", "made") && !muster_task_set_option(first, "output-dir", "below"));
    char source[32];
    snprintf(source, sizeof source, "%d:made", (int)muster_submit(queue, first));
    assert(!muster_task_set_option(second, "input-from", source) && muster_submit(queue, second));
    muster_result_free(muster_wait(queue, -1));
    muster_result *result = muster_wait(queue, -1);
    assert(result->ok && !strcmp(result->output.data, "64\n") && !access("below/made", R_OK));
    assert(!muster_task_set_option(first, "speculate", NULL) && !muster_task_set_option(first, "in-place", NULL));
    assert(!muster_submit(queue, first) && strstr(muster_error_text(), "cannot be used with"));
    muster_result_free(result);
    muster_task_free(first);
    muster_task_free(second);
}

static void signals_are_the_programs(void) {
    int numbers[] = {SIGINT, SIGTERM, SIGCHLD, SIGPIPE, SIGHUP}, received;
    for (int at = 0; at < 5; at++) {
        void (*handler)(int) = signal(numbers[at], SIG_DFL);
        assert(handler == SIG_DFL || handler == SIG_IGN);
    }
    /* A thread of the library that took it would end the process. */
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGUSR1);
    assert(!sigprocmask(SIG_BLOCK, &set, NULL) && !kill(getpid(), SIGUSR1) && !sigwait(&set, &received));
}

int main(void) {
    assert((queue = muster_queue_local(2)));
    streams_and_files_are_bytes();
    errors_have_codes_and_texts();
    a_task_is_cancelled_and_a_forked_process_changes_nothing();
    threads_share_a_queue();
    options_have_the_names_and_texts_of_the_command_line();
    signals_are_the_programs();
    muster_queue_free(queue);
}

/* work_queue.h and libdttools. It prints its port, and needs a worker there with the password "secret". */
#include "work_queue.h"

#include <assert.h>
#include <errno.h>
#include <sys/wait.h>

#include "debug.h"
#include "itable.h"
#include "stringtools.h"

static struct work_queue *queue;

/* Runs a task, checks how it ends, and frees it. */
static void expect(struct work_queue_task *task, int result, int status, const char *output) {
    int id = work_queue_submit(queue, task);
    assert(id == task->taskid && work_queue_wait(queue, WORK_QUEUE_WAITFORTASK) == task && work_queue_empty(queue));
    if (task->result != result || task->return_status != status || !strstr(task->output, output))
        fatal("%s: %s %d: %s", task->command_line, work_queue_result_str(task->result), task->return_status, task->output);
    assert(task->time_when_submitted <= task->time_when_commit_end && task->time_when_commit_end <= task->time_when_done);
    work_queue_task_delete(task);
}

/* Each call with which Makeflow sets up its queue. */
static void set_up_as_makeflow(void) {
    assert((queue = work_queue_ssl_create(0, NULL, NULL)));
    work_queue_enable_process_module(queue);
    work_queue_specify_password(queue, "secret");
    work_queue_specify_manager_mode(queue, WORK_QUEUE_MANAGER_MODE_STANDALONE);
    work_queue_specify_name(queue, "rules");
    work_queue_specify_debug_path(queue, "debug");
    assert(errno == ENOSYS && !strcmp(work_queue_name(queue), "rules"));
    work_queue_specify_tlq_port(queue, 0);
    work_queue_specify_priority(queue, 0);
    assert(work_queue_activate_fast_abort(queue, 500) == 0);
    work_queue_specify_estimate_capacity_on(queue, string_istrue("yes"));
    work_queue_specify_keepalive_interval(queue, WORK_QUEUE_DEFAULT_KEEPALIVE_INTERVAL);
    work_queue_specify_keepalive_timeout(queue, WORK_QUEUE_DEFAULT_KEEPALIVE_TIMEOUT);
    work_queue_manager_preferred_connection(queue, "by_ip");
    work_queue_specify_algorithm(queue, WORK_QUEUE_SCHEDULE_FILES);
    struct rmsummary *limits = rmsummary_parse_string("{\"category\": \"small\", \"memory\": [120, \"MB\"]}");
    work_queue_specify_category_max_resources(queue, limits->category, limits);
    rmsummary_delete(limits);
    assert(work_queue_specify_log(queue, "stats") && work_queue_specify_transactions_log(queue, "transactions"));
    assert(!work_queue_create(work_queue_port(queue)) && errno == EADDRINUSE);
    printf("%d\n", work_queue_port(queue));
    fflush(stdout);
}

static void run_a_rule_as_makeflow(void) {
    struct work_queue_task *task = work_queue_task_create("gzip < in > out; echo $WORD $MEMORY $DISK");
    assert(work_queue_task_specify_file(task, "text", "in", WORK_QUEUE_INPUT, WORK_QUEUE_CACHE));
    assert(work_queue_task_specify_file(task, "text.gz", "out", WORK_QUEUE_OUTPUT, WORK_QUEUE_CACHE));
    work_queue_task_specify_environment_variable(task, "WORD", "w");
    work_queue_task_specify_category(task, "small");
    struct rmsummary *resources = rmsummary_create(-1);
    resources->disk = 30;
    work_queue_task_specify_resources(task, resources);
    rmsummary_delete(resources);
    expect(work_queue_task_clone(task), WORK_QUEUE_RESULT_SUCCESS, 0, "w 120 30\n");
    work_queue_task_delete(task);
}

static void inputs_and_failures(void) {
    struct work_queue_task *task = work_queue_task_create("cat piece buffer made; ls empty; exit 4");
    work_queue_task_specify_file_piece(task, "text", "piece", 0, 0, WORK_QUEUE_INPUT, 0);
    work_queue_task_specify_buffer(task, "xyz", 2, "buffer", 0);
    work_queue_task_specify_file_command(task, "echo ! > %%", "made", WORK_QUEUE_INPUT, 0);
    work_queue_task_specify_directory(task, NULL, "empty", WORK_QUEUE_INPUT, 0, 0);
    expect(task, WORK_QUEUE_RESULT_SUCCESS, 4, "sxy!\n");
    work_queue_task_specify_input_file(task = work_queue_task_create("true"), "absent", "in");
    expect(task, WORK_QUEUE_RESULT_INPUT_MISSING, -1, "absent");
    work_queue_task_specify_output_file(task = work_queue_task_create("true"), "out", "unmade");
    expect(task, WORK_QUEUE_RESULT_OUTPUT_MISSING, 0, "");
    work_queue_task_specify_running_time(task = work_queue_task_create("sleep 100"), 50000);
    expect(task, WORK_QUEUE_RESULT_TASK_MAX_RUN_TIME, 9, "");
    work_queue_task_specify_coprocess(task = work_queue_task_create("true"), "name");
    expect(task, WORK_QUEUE_RESULT_FORSAKEN, -1, "work_queue_task_specify_coprocess");
}

static void a_child_ends_a_wait_and_all_tasks_are_cancelled(void) {
    struct itable *tasks = itable_create(0);
    struct work_queue_task *task;
    for (int round = 0; round < 3; round++) {
        task = work_queue_task_create("sleep 100");
        itable_insert(tasks, work_queue_submit(queue, task), task);
    }
    if (!fork()) _exit(0);
    assert(!work_queue_wait(queue, WORK_QUEUE_WAITFORTASK) && wait(NULL) > 0);
    struct list *cancelled = work_queue_cancel_all_tasks(queue);
    LIST_ITERATE(cancelled, task) assert(itable_lookup(tasks, task->taskid) == task);
    uint64_t id;
    for (itable_firstkey(tasks); itable_nextkey(tasks, &id, NULL);) work_queue_task_delete(list_remove(cancelled, itable_remove(tasks, id)));
    assert(list_size(cancelled) == 0 && itable_size(tasks) == 0);
    list_delete(cancelled);
    itable_delete(tasks);
}

int main(void) {
    set_up_as_makeflow();
    run_a_rule_as_makeflow();
    inputs_and_failures();
    a_child_ends_a_wait_and_all_tasks_are_cancelled();
    struct work_queue_stats stats;
    work_queue_get_stats(queue, &stats);
    assert(stats.tasks_done == 6 && stats.total_tasks_failed == 4 && stats.tasks_cancelled == 3 && stats.workers_connected == 1);
    work_queue_delete(queue);
}

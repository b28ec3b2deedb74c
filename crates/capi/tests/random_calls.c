/* Makes calls of both interfaces in the order of a seed, with arguments that are often wrong. Prints how many tasks came back. */
#include <limits.h>
#include <math.h>
#include <muster.h>

#include "work_queue.h"

#define ONE_OF(values) values[rand() % (sizeof values / sizeof *values)]
#define TEXT ONE_OF(texts)
#define WHOLE ONE_OF(wholes)
#define REAL ONE_OF(reals)

static char long_text[200000];
static const char *texts[] = {NULL, "", "true", "true", "text", "a b", "../x", "\xff\n", "A=B", "tasks", long_text};
static int64_t wholes[] = {0, 0, 1, 1, 2, 7, -1, INT_MAX, INT64_MAX, INT64_MIN};
static double reals[] = {0, 1, 1, 0.5, -1, 1e300, NAN, INFINITY};
static muster_task *tasks[4];
static struct work_queue_task *old_tasks[4];
static int results, old_results;

static void call_muster(muster_queue *queue, muster_task **task) {
    muster_result *result;
    switch (rand() % 18) {
    case 0: case 1: case 2: muster_task_free(*task); *task = muster_task_create(TEXT); break;
    case 3: muster_task_add_word(*task, TEXT); break;
    case 4: (rand() % 2 ? muster_task_add_input : muster_task_add_output)(*task, rand() % 2 ? "text" : NULL, TEXT); break;
    case 5: muster_task_add_buffer(*task, TEXT, rand() % 2, TEXT); break;
    case 6: muster_task_set_env(*task, TEXT, TEXT); break;
    case 7: (rand() % 2 ? muster_task_set_category : muster_task_set_features)(*task, TEXT); break;
    case 8: (rand() % 2 ? muster_task_set_cores : muster_task_set_time_limit)(*task, REAL); break;
    case 9: (rand() % 2 ? muster_task_set_memory : muster_task_set_disk)(*task, WHOLE); break;
    case 10: (rand() % 2 ? muster_task_set_gpus : muster_task_set_priority)(*task, WHOLE); break;
    case 11: muster_cancel(queue, rand() % 2 ? WHOLE : rand() % 100); break;
    case 12: muster_get_stats(queue, rand() % 2 ? &(muster_stats){0} : NULL); break;
    case 13: case 14: result = muster_wait(queue, 0.002); results += !!result; muster_result_free(result); break;
    default: muster_submit(queue, *task);
    }
    if (muster_error_code() == MUSTER_FAILED) exit(printf("%s\n", muster_error_text()) > 0);
}

static void call_work_queue(struct work_queue *queue, struct work_queue_task **task) {
    switch (rand() % 20) {
    case 0: case 1: work_queue_task_delete(*task); *task = work_queue_task_create(TEXT); break;
    case 2: work_queue_task_delete(work_queue_task_clone(*task)); break;
    case 3: work_queue_task_specify_file(*task, TEXT, TEXT, WHOLE, WHOLE); break;
    case 4: work_queue_task_specify_file_piece(*task, TEXT, TEXT, WHOLE, WHOLE, 0, 0); break;
    case 5: (rand() % 2 ? work_queue_task_specify_tag : work_queue_task_specify_category)(*task, TEXT); break;
    case 6: (rand() % 2 ? work_queue_task_specify_feature : work_queue_task_specify_preferred_host)(*task, TEXT); break;
    case 7: (rand() % 2 ? work_queue_task_specify_end_time : work_queue_task_specify_memory)(*task, WHOLE); break;
    case 8: work_queue_task_specify_priority(*task, REAL); work_queue_task_specify_cores(*task, WHOLE); break;
    case 9: work_queue_task_specify_environment_variable(*task, TEXT, TEXT); break;
    case 10: work_queue_specify_category_max_concurrent(queue, rand() % 2 ? "default" : TEXT, WHOLE); break;
    case 11: work_queue_block_host_with_timeout(queue, TEXT, WHOLE); work_queue_unblock_host(queue, TEXT); break;
    case 12: work_queue_cancel_by_tasktag(queue, TEXT); work_queue_cancel_by_taskid(queue, rand() % 100); break;
    case 13: free(work_queue_status(queue, TEXT)); work_queue_task_state(queue, WHOLE); work_queue_hungry(queue); break;
    case 14: work_queue_activate_fast_abort(queue, REAL); work_queue_specify_category_mode(queue, TEXT, WHOLE); break;
    case 15: case 16: old_results += !!work_queue_wait_for_tag(queue, rand() % 2 ? NULL : TEXT, 0); break;
    default: work_queue_submit(queue, *task);
    }
}

int main(int count, char **words) {
    srand(atoi(words[1]));
    memset(long_text, 'x', sizeof long_text - 1);
    muster_queue *queue = muster_queue_local(2);
    struct work_queue *old_queue = work_queue_create(0);
    for (int round = 0; round < 2000; round++) {
        call_muster(rand() % 20 ? queue : NULL, &ONE_OF(tasks));
        call_work_queue(rand() % 20 ? old_queue : NULL, &ONE_OF(old_tasks));
    }
    struct work_queue_stats stats;
    work_queue_get_stats(old_queue, &stats);
    printf("%d %d\n", results, old_results);
    muster_queue_free(queue);
    work_queue_delete(old_queue);
    for (int at = 0; at < 4; at++) muster_task_free(tasks[at]), work_queue_task_delete(old_tasks[at]);
    return stats.tasks_done != old_results;
}

/* The one call of work_queue.h that needs a list. */
#include "work_queue.h"

struct list *work_queue_cancel_all_tasks(struct work_queue *queue) {
    struct list *tasks = list_create();
    for (struct work_queue_task *task; (task = work_queue_cancel_oldest(queue));) list_push_tail(tasks, task);
    return tasks;
}

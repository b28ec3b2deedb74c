/* Compresses files on all cores: cc gzip.c $(pkg-config --cflags --libs muster) && ./a.out FILE... */
#include <limits.h>
#include <muster.h>
#include <stdio.h>

static void check(int is_ok) {
    if (is_ok) return;
    fprintf(stderr, "%s\n", muster_error_text());
    exit(2);
}

int main(int count, char **files) {
    muster_queue *queue = muster_queue_local(0);
    check(queue != NULL);
    for (int at = 1; at < count; at++) {
        char packed[PATH_MAX];
        snprintf(packed, sizeof packed, "%s.gz", files[at]);
        muster_task *task = muster_task_create("gzip < in > out");
        check(muster_task_add_input(task, files[at], "in") == MUSTER_OK);
        check(muster_task_add_output(task, packed, "out") == MUSTER_OK);
        check(muster_task_set_tag(task, files[at]) == MUSTER_OK);
        check(muster_submit(queue, task) > 0);
        muster_task_free(task);
    }
    int has_failed = 0;
    for (muster_result *result; (result = muster_wait(queue, -1)); muster_result_free(result)) {
        printf("%s: %s\n%s", result->tag, result->kind, result->errors.data);
        has_failed |= !result->ok;
    }
    check(muster_error_code() == MUSTER_EMPTY);
    muster_queue_free(queue);
    return has_failed;
}

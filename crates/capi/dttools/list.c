/* A ring of nodes, of which one marks both ends. */
#include "list.h"

#include <stdlib.h>

#include "xxmalloc.h"

struct node {
    struct node *before, *after;
    void *item;
};

struct list {
    struct node ends, *next;
    int size;
};

static int insert_after(struct list *list, struct node *before, void *item) {
    struct node *node = xxmalloc(sizeof *node);
    *node = (struct node){before, before->after, item};
    before->after->before = node;
    before->after = node;
    list->size++;
    return 1;
}

static void *take(struct list *list, struct node *node) {
    if (node == &list->ends) return NULL;
    if (list->next == node) list->next = node->after;
    void *item = node->item;
    node->before->after = node->after;
    node->after->before = node->before;
    list->size--;
    free(node);
    return item;
}

struct list *list_create(void) {
    struct list *list = xxcalloc(1, sizeof *list);
    list->next = list->ends.before = list->ends.after = &list->ends;
    return list;
}

void list_delete(struct list *list) {
    while (list_size(list)) list_pop_head(list);
    free(list);
}

void list_free(struct list *list) {
    while (list_size(list)) free(list_pop_head(list));
}

int list_size(struct list *list) { return list ? list->size : 0; }
int list_push_head(struct list *list, void *item) { return list && insert_after(list, &list->ends, item); }
int list_push_tail(struct list *list, void *item) { return list && insert_after(list, list->ends.before, item); }
void *list_pop_head(struct list *list) { return list ? take(list, list->ends.after) : NULL; }
void *list_pop_tail(struct list *list) { return list ? take(list, list->ends.before) : NULL; }
void *list_peek_head(struct list *list) { return list ? list->ends.after->item : NULL; }
void *list_peek_tail(struct list *list) { return list ? list->ends.before->item : NULL; }

void *list_remove(struct list *list, const void *item) {
    if (!list) return NULL;
    struct node *node = list->ends.after;
    while (node != &list->ends && node->item != item) node = node->after;
    return take(list, node);
}

void list_first_item(struct list *list) {
    if (list) list->next = list->ends.after;
}

void *list_next_item(struct list *list) {
    if (!list || list->next == &list->ends) return NULL;
    list->next = list->next->after;
    return list->next->before->item;
}

/* A list of pointers. NULL is treated as an empty list. */
#ifndef LIST_H
#define LIST_H

#include "int_sizes.h"

struct list;

#define list_create cctools_list_create
#define list_delete cctools_list_delete
#define list_free cctools_list_free
#define list_size cctools_list_size
#define list_push_head cctools_list_push_head
#define list_push_tail cctools_list_push_tail
#define list_pop_head cctools_list_pop_head
#define list_pop_tail cctools_list_pop_tail
#define list_peek_head cctools_list_peek_head
#define list_peek_tail cctools_list_peek_tail
#define list_remove cctools_list_remove
#define list_first_item cctools_list_first_item
#define list_next_item cctools_list_next_item
#define list_length cctools_list_size

DTTOOLS_CALL struct list *list_create(void);
/* Frees the list, but not its items. */
DTTOOLS_CALL void list_delete(struct list *list);
/* Removes and frees the items, but not the list. */
DTTOOLS_CALL void list_free(struct list *list);
DTTOOLS_CALL int list_size(struct list *list);
DTTOOLS_CALL int list_push_head(struct list *list, void *item);
DTTOOLS_CALL int list_push_tail(struct list *list, void *item);

/* These return NULL if there is no such item. */
DTTOOLS_CALL void *list_pop_head(struct list *list);
DTTOOLS_CALL void *list_pop_tail(struct list *list);
DTTOOLS_CALL void *list_peek_head(struct list *list);
DTTOOLS_CALL void *list_peek_tail(struct list *list);
DTTOOLS_CALL void *list_remove(struct list *list, const void *item);

/* Iterates from head to tail. Items may be removed during the iteration. */
DTTOOLS_CALL void list_first_item(struct list *list);
DTTOOLS_CALL void *list_next_item(struct list *list);
#define LIST_ITERATE(list, item) for (list_first_item(list); ((item) = list_next_item(list));)

#endif

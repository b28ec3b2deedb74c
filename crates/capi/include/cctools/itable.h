/* A hash table that maps integers to pointers. */
#ifndef ITABLE_H
#define ITABLE_H

#include "int_sizes.h"

struct itable;

DTTOOLS_CALL struct itable *itable_create(int unused_size);
/* Frees the table, but not its values. */
DTTOOLS_CALL void itable_delete(struct itable *table);
DTTOOLS_CALL int itable_size(struct itable *table);
/* Inserts a value, replacing any existing value for the key. Returns 1. */
DTTOOLS_CALL int itable_insert(struct itable *table, uint64_t key, const void *value);
DTTOOLS_CALL void *itable_lookup(struct itable *table, uint64_t key);
DTTOOLS_CALL void *itable_remove(struct itable *table, uint64_t key);

/* Walks over all entries. Later releases of Work Queue pass the result of firstkey to nextkey as its second argument. */
DTTOOLS_CALL int itable_firstkey(struct itable *table);
DTTOOLS_CALL int itable_next(struct itable *table, uint64_t *key, void **value);
#define ITABLE_NEXT_WITH(table, walk, key, value) ((void)(walk), itable_next(table, key, value))
#define ITABLE_FIFTH(a, b, c, d, fifth, ...) fifth
#define itable_nextkey(...) ITABLE_FIFTH(__VA_ARGS__, ITABLE_NEXT_WITH, itable_next, 0)(__VA_ARGS__)

#endif

/* A hash table that maps strings to pointers. Keys are copied. */
#ifndef HASH_TABLE_H
#define HASH_TABLE_H

#include "int_sizes.h"

struct hash_table;

DTTOOLS_CALL struct hash_table *hash_table_create(int unused_size, unsigned (*unused_hash)(const char *));
/* Frees the table, but not its values. */
DTTOOLS_CALL void hash_table_delete(struct hash_table *table);
DTTOOLS_CALL int hash_table_size(struct hash_table *table);
/* Returns 0, and changes nothing, if the key already exists. */
DTTOOLS_CALL int hash_table_insert(struct hash_table *table, const char *key, const void *value);
DTTOOLS_CALL void *hash_table_lookup(struct hash_table *table, const char *key);
DTTOOLS_CALL void *hash_table_remove(struct hash_table *table, const char *key);

/* Walks over all entries. Later releases of Work Queue pass the result of firstkey to nextkey as its second argument. */
DTTOOLS_CALL int hash_table_firstkey(struct hash_table *table);
DTTOOLS_CALL int hash_table_next(struct hash_table *table, char **key, void **value);
#define HASH_TABLE_NEXT_WITH(table, walk, key, value) ((void)(walk), hash_table_next(table, key, value))
#define HASH_TABLE_FIFTH(a, b, c, d, fifth, ...) fifth
#define hash_table_nextkey(...) HASH_TABLE_FIFTH(__VA_ARGS__, HASH_TABLE_NEXT_WITH, hash_table_next, 0)(__VA_ARGS__)

#endif

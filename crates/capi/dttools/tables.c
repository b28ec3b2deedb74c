/* Tables as search trees of the C library, with a list of their entries for walks. Numbers are kept as their digits. */
#include <search.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "hash_table.h"
#include "itable.h"
#include "xxmalloc.h"

struct pair {
    char *key;
    void *value;
    LIST_ENTRY(pair) link;
};

struct hash_table {
    void *tree;
    LIST_HEAD(, pair) entries;
    struct pair *next;
    int size;
};

struct itable {
    struct hash_table by_digits;
};

static int compare(const void *one, const void *other) {
    return strcmp(((const struct pair *)one)->key, ((const struct pair *)other)->key);
}

static struct pair *find(struct hash_table *table, const char *key) {
    struct pair **found = tfind(&(struct pair){.key = (char *)key}, &table->tree, compare);
    return found ? *found : NULL;
}

struct hash_table *hash_table_create(int unused_size, unsigned (*unused_hash)(const char *)) {
    return xxcalloc(1, sizeof(struct hash_table));
}

void hash_table_delete(struct hash_table *table) {
    while (table && table->size) hash_table_remove(table, LIST_FIRST(&table->entries)->key);
    free(table);
}

int hash_table_size(struct hash_table *table) { return table->size; }

int hash_table_insert(struct hash_table *table, const char *key, const void *value) {
    if (find(table, key)) return 0;
    struct pair *entry = xxmalloc(sizeof *entry);
    *entry = (struct pair){.key = xxstrdup(key), .value = (void *)value};
    if (!tsearch(entry, &table->tree, compare)) abort();
    LIST_INSERT_HEAD(&table->entries, entry, link);
    table->size++;
    return 1;
}

void *hash_table_lookup(struct hash_table *table, const char *key) {
    struct pair *entry = find(table, key);
    return entry ? entry->value : NULL;
}

void *hash_table_remove(struct hash_table *table, const char *key) {
    struct pair *entry = find(table, key);
    if (!entry) return NULL;
    if (table->next == entry) table->next = LIST_NEXT(entry, link);
    void *value = entry->value;
    tdelete(entry, &table->tree, compare);
    LIST_REMOVE(entry, link);
    table->size--;
    free(entry->key);
    free(entry);
    return value;
}

int hash_table_firstkey(struct hash_table *table) {
    table->next = LIST_FIRST(&table->entries);
    return 0;
}

int hash_table_next(struct hash_table *table, char **key, void **value) {
    if (!table->next) return 0;
    *key = table->next->key;
    if (value) *value = table->next->value;
    table->next = LIST_NEXT(table->next, link);
    return 1;
}

static const char *write_digits(char *digits, uint64_t key) {
    sprintf(digits, UINT64_FORMAT, key);
    return digits;
}

#define DIGITS(key) write_digits((char[21]){0}, key)

struct itable *itable_create(int unused_size) { return xxcalloc(1, sizeof(struct itable)); }
void itable_delete(struct itable *table) { hash_table_delete((struct hash_table *)table); }
int itable_size(struct itable *table) { return table->by_digits.size; }
void *itable_lookup(struct itable *table, uint64_t key) { return hash_table_lookup(&table->by_digits, DIGITS(key)); }
void *itable_remove(struct itable *table, uint64_t key) { return hash_table_remove(&table->by_digits, DIGITS(key)); }
int itable_firstkey(struct itable *table) { return hash_table_firstkey(&table->by_digits); }

int itable_insert(struct itable *table, uint64_t key, const void *value) {
    struct pair *entry = find(&table->by_digits, DIGITS(key));
    if (entry) entry->value = (void *)value;
    return entry || hash_table_insert(&table->by_digits, DIGITS(key), value);
}

int itable_next(struct itable *table, uint64_t *key, void **value) {
    char *digits;
    if (!hash_table_next(&table->by_digits, &digits, value)) return 0;
    *key = strtoull(digits, NULL, 10);
    return 1;
}

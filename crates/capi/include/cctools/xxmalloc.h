/* Allocation functions that terminate the process when memory runs out. */
#ifndef XXMALLOC_H
#define XXMALLOC_H

#include <stddef.h>

#include "int_sizes.h"

DTTOOLS_CALL void *xxmalloc(size_t bytes);
DTTOOLS_CALL void *xxcalloc(size_t count, size_t bytes);
DTTOOLS_CALL void *xxrealloc(void *old, size_t bytes);
DTTOOLS_CALL char *xxstrdup(const char *text);

#endif

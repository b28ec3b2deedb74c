/* Times in microseconds. */
#ifndef TIMESTAMP_H
#define TIMESTAMP_H

#include <time.h>

#include "int_sizes.h"

typedef uint64_t timestamp_t;
#define TIMESTAMP_FORMAT UINT64_FORMAT

/* Returns the current time in microseconds since 1970. */
DTTOOLS_CALL timestamp_t timestamp_get(void);
DTTOOLS_CALL void timestamp_sleep(timestamp_t time);

#endif

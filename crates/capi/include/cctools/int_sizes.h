/* Definitions shared by all libdttools headers. */
#ifndef INT_SIZES_H
#define INT_SIZES_H

#include <inttypes.h>

typedef int64_t INT64_T;
typedef uint64_t UINT64_T;
#define INT64_FORMAT "%" PRId64
#define UINT64_FORMAT "%" PRIu64

#ifdef __cplusplus
#define DTTOOLS_CALL extern "C"
#else
#define DTTOOLS_CALL
#endif

#endif

/* Paths. */
#ifndef PATH_H
#define PATH_H

#include "int_sizes.h"

/* Returns the last part, within path. */
DTTOOLS_CALL const char *path_basename(const char *path);

#endif

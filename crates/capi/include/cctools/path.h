/* Path helpers. */
#ifndef PATH_H
#define PATH_H

#include "int_sizes.h"

/* Returns a pointer to the last component of path, without copying it. */
DTTOOLS_CALL const char *path_basename(const char *path);

#endif

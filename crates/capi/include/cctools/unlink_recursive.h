/* Removes directories. */
#ifndef UNLINK_RECURSIVE_H
#define UNLINK_RECURSIVE_H

#include "int_sizes.h"

/* Removes a file, or a directory with its contents. Follows no link. Returns 0 if it is gone. */
DTTOOLS_CALL int unlink_recursive(const char *path);

#endif

/* Removes directories. */
#ifndef UNLINK_RECURSIVE_H
#define UNLINK_RECURSIVE_H

#include "int_sizes.h"

/* Removes a file, or a directory with its contents. Does not follow symbolic links.
 * Returns 0 if the path no longer exists. */
DTTOOLS_CALL int unlink_recursive(const char *path);

#endif

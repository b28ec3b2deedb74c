/* Lines of any length. */
#ifndef GET_LINE_H
#define GET_LINE_H

#include <stdio.h>

#include "int_sizes.h"

/* Returns the next line with its end, which the caller frees; NULL at the end of the file. */
DTTOOLS_CALL char *get_line(FILE *file);

#endif

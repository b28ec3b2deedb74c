/* Reads lines of any length. */
#ifndef GET_LINE_H
#define GET_LINE_H

#include <stdio.h>

#include "int_sizes.h"

/* Returns the next line including its newline, or NULL at end of file. The caller frees it. */
DTTOOLS_CALL char *get_line(FILE *file);

#endif

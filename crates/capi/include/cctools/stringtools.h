/* String helpers. */
#ifndef STRINGTOOLS_H
#define STRINGTOOLS_H

#include "int_sizes.h"

/* Like sprintf, but returns a new string that the caller frees. */
DTTOOLS_CALL char *string_format(const char *format, ...) __attribute__((format(printf, 1, 2)));
/* Removes trailing line endings. */
DTTOOLS_CALL void string_chomp(char *text);
/* Returns whether the string is "true", "yes" or a number above 0. */
DTTOOLS_CALL int string_istrue(const char *text);
DTTOOLS_CALL int string_prefix_is(const char *text, const char *prefix);
DTTOOLS_CALL int string_suffix_is(const char *text, const char *suffix);

#endif

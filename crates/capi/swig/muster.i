/* muster.h for SWIG. The packages of each language free what they get. */
%module muster_core
%{
#include "muster.h"
%}
%include <stdint.i>
%nodefaultctor muster_result;
%nodefaultdtor muster_result;
%ignore muster_bytes;
%ignore muster_run_all;
%immutable;

#ifdef SWIGPERL
%typemap(in) (const void *data, size_t length) "$1 = SvPVbyte($input, $2);"
%typemap(out) struct muster_bytes * "$result = sv_2mortal(newSVpvn($1->data, $1->length)); argvi++;"
#endif

#ifdef SWIGLUA
%typemap(in) (const void *data, size_t length) "$1 = (void *)luaL_checklstring(L, $input, &$2);"
%typemap(out) struct muster_bytes * "lua_pushlstring(L, $1->data, $1->length); SWIG_arg++;"
/* SWIG makes floats of all numbers, and Lua 5.4 has integers. */
%typemap(out) int, int64_t "lua_pushinteger(L, $1); SWIG_arg++;"
#endif

%include "muster.h"

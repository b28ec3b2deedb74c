/* work_queue.h for SWIG. */
%module work_queue
%{
#include "work_queue.h"
%}
%include <stdint.i>
%inline %{
/* From debug.h, whose macros collide with the headers of Perl. */
int cctools_debug_flags_set(const char *name);
int64_t cctools_debug_flags_clear(void);
void cctools_debug_config(const char *program);
void cctools_debug_config_file(const char *path);
void cctools_debug_config_file_size(int64_t bytes);
%}
#define DTTOOLS_CALL
%nodefaultctor work_queue_task;
%nodefaultdtor work_queue_task;
%ignore work_queue_cancel_all_tasks;
%newobject work_queue_status;
%newobject work_queue_get_worker_summary;
%newobject muster_rmsummary_print_string;

#ifdef SWIGPERL
%typemap(in) (const char *data, int length) {
    STRLEN bytes;
    $1 = SvPVbyte($input, bytes);
    $2 = bytes > INT_MAX ? -1 : (int)bytes;
}
%perlcode %{
package work_queue;
@EXPORT = ((grep { /^(work_queue|cctools)_\w+$/ } keys %work_queue::), map { "\$$_" } grep { /^WORK_QUEUE_/ } keys %work_queue::);
%}
#endif

%include "rmsummary.h"
%include "work_queue.h"

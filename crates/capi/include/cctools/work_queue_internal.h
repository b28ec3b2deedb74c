/* Makeflow includes this header. The functions that it calls are declared in work_queue.h. */
#ifndef WORK_QUEUE_INTERNAL_H
#define WORK_QUEUE_INTERNAL_H

#include "work_queue.h"

#endif

/* Makeflow includes this. The calls that it makes are in work_queue.h. */
#ifndef WORK_QUEUE_INTERNAL_H
#define WORK_QUEUE_INTERNAL_H

#include "work_queue.h"

#endif

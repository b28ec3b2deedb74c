/* Task resources, compatible with Work Queue's rmsummary.h. */

#ifndef RMSUMMARY_H
#define RMSUMMARY_H

/* Written by cbindgen from the sources in crates/capi/src. */

#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#define rmsummary_create muster_rmsummary_create
#define rmsummary_delete muster_rmsummary_delete
#define rmsummary_copy muster_rmsummary_copy
#define rmsummary_get muster_rmsummary_get
#define rmsummary_set muster_rmsummary_set
#define rmsummary_merge_override muster_rmsummary_merge_override
#define rmsummary_merge_max muster_rmsummary_merge_max
#define rmsummary_parse_string muster_rmsummary_parse_string
#define rmsummary_print_string muster_rmsummary_print_string

/**
 * An amount of each resource; -1 if it is not known. Memory, disk and bytes are in MB, times in seconds.
 */
struct rmsummary {
  char *category;
  char *command;
  char *taskid;
  double cores;
  double gpus;
  double memory;
  double disk;
  char *exit_type;
  int64_t signal;
  int64_t exit_status;
  int64_t last_error;
  double start;
  double end;
  double cores_avg;
  double wall_time;
  double cpu_time;
  double virtual_memory;
  double swap_memory;
  double bytes_read;
  double bytes_written;
  double bytes_received;
  double bytes_sent;
  double bandwidth;
  double machine_cpus;
  double machine_load;
  double context_switches;
  double max_concurrent_processes;
  double total_processes;
  double total_files;
  double fs_nodes;
  double workers;
  struct rmsummary *limits_exceeded;
  struct rmsummary *peak_times;
  char *snapshot_name;
  size_t snapshots_count;
  struct rmsummary **snapshots;
};

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Creates a summary in which every resource is set to `amount`.
 */
struct rmsummary *muster_rmsummary_create(double amount);

/**
 * Frees a summary and its strings.
 */
void muster_rmsummary_delete(struct rmsummary *summary);

/**
 * Copies a summary. Unless `deep` is set, only the amounts are copied.
 */
struct rmsummary *muster_rmsummary_copy(const struct rmsummary *summary, int deep);

/**
 * Returns the amount of a resource.
 */
double muster_rmsummary_get(const struct rmsummary *summary, const char *name);

/**
 * Sets the amount of a resource. Returns 0 if the name is unknown.
 */
int muster_rmsummary_set(struct rmsummary *summary, const char *name, double amount);

/**
 * Copies the amounts that are set in `from`.
 */
void muster_rmsummary_merge_override(struct rmsummary *into, const struct rmsummary *from);

/**
 * Copies the amounts that are greater in `from`.
 */
void muster_rmsummary_merge_max(struct rmsummary *into, const struct rmsummary *from);

/**
 * Parses JSON such as `{"category": "a", "cores": 2, "memory": [500, "MB"]}`. Returns NULL if the
 * JSON is invalid or an amount is not in its resource's standard unit.
 */
struct rmsummary *muster_rmsummary_parse_string(const char *json);

/**
 * Returns the summary as a JSON string, which the caller must free.
 */
char *muster_rmsummary_print_string(const struct rmsummary *summary, int only_resources);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* RMSUMMARY_H */

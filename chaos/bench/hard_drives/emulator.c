// Emulates a SATA hard drive of 7,200 rpm, whose content is in memory.
//
//   emulator FOLDER GIB    mounts FOLDER with FUSE, and runs until it is unmounted
//
// FOLDER/disk backs a loop device with direct I/O. FOLDER/control returns the counters as JSON, and accepts:
//
//   delays 0|1       0 ends a stall, and makes commands complete at once and cost no busy time
//   stall SECONDS    starting with the next command, nothing completes for that long, as during a spin-up
//
// One head serves the nearest of the queued reads and cached writes, by seek time plus rotation. It reads ahead while
// it is idle. A flush drains the write cache, and the loop device sends nothing meanwhile, as SATA requires.
// The full stroke spans GIB, so a small drive with little data seeks like a large drive with more data.
#define _GNU_SOURCE
#define FUSE_USE_VERSION 35
#include <assert.h>
#include <errno.h>
#include <fuse_lowlevel.h>
#include <math.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>

constexpr long MIB = 1L << 20;
constexpr double BYTES_PER_S = 180e6;
constexpr double ROTATION_S = 60.0 / 7200;
constexpr double TRACK_BYTES = ROTATION_S * BYTES_PER_S;
constexpr double SEEK_MIN_S = 0.001;
constexpr double SEEK_MAX_S = 0.015; // gives a mean of 8.5 ms
constexpr int QUEUE_DEPTH = 32;
constexpr double STARVED_S = 0.5; // a read of this age is served first
constexpr long WRITE_CACHE_BYTES = 32 * MIB;
constexpr int WRITE_CACHE_EXTENTS = 128;
constexpr long EXTENT_BYTES_MAX = 4 * MIB;
constexpr double GATHER_S = 0.01; // a cached write waits this long for adjacent writes
constexpr long READ_AHEAD_BYTES = 2 * MIB;
constexpr int READ_CACHE_SEGMENTS = 16;
constexpr int REQUESTS_MAX = 1024;
constexpr double FOREVER_S = 1e6;

enum { DISK_INODE = 2, CONTROL_INODE };

// A command for a range of bytes, or a cached range.
typedef struct {
  fuse_req_t request;
  off_t start, end;
  double arrived_at;
} Job;

typedef struct {
  Job jobs[REQUESTS_MAX + 1]; // FUSE's limit does not count the loop device's one flush
  int count;
} Queue;

static char *content;
static off_t size;

// The FUSE thread and the head's thread share the following state under `lock`.
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static Queue reads, flushes;
static Queue writes; // wait for space in the write cache
static Queue write_cache;
static off_t dirty_bytes; // in the write cache, or being written by the head
static Job read_cache[READ_CACHE_SEGMENTS];
static int newest_segment;
static off_t head;
static double head_free_at;
static bool is_reading_ahead, has_delays;
static double next_stall_s, stalled_until;
static struct {
  long seeks, flushes, read_bytes, written_bytes;
  double busy_s;
} counters;

static double now() {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec + time.tv_nsec / 1e9;
}

// Releases the lock until the deadline, or until a command arrives.
static void wait_for_change(double deadline) {
  struct timespec time = {deadline, fmod(deadline, 1) * 1e9};
  pthread_cond_clockwait(&changed, &lock, CLOCK_MONOTONIC, &time);
}

static off_t length_of(Job job) { return job.end - job.start; }

static Job take(Queue *queue, int index) {
  Job job = queue->jobs[index];
  queue->count--;
  memmove(queue->jobs + index, queue->jobs + index + 1, (queue->count - index) * sizeof job);
  return job;
}

static void complete_read(Job job) { fuse_reply_buf(job.request, content + job.start, length_of(job)); }

// ---- The caches

static bool covers(const Job *ranges, int count, Job job) {
  for (int i = 0; i < count; i++)
    if (ranges[i].start <= job.start && job.end <= ranges[i].end) return true;
  return false;
}

static bool is_cached(Job job) {
  return covers(read_cache, READ_CACHE_SEGMENTS, job) || covers(write_cache.jobs, write_cache.count, job);
}

// Returns false if the write cache is full.
static bool add_to_write_cache(Job job) {
  if (dirty_bytes >= WRITE_CACHE_BYTES || write_cache.count == WRITE_CACHE_EXTENTS) return false;
  if (covers(write_cache.jobs, write_cache.count, job)) return true;
  dirty_bytes += length_of(job);
  for (int i = 0; i < write_cache.count; i++) {
    Job *extent = &write_cache.jobs[i];
    if (extent->end == job.start && job.end - extent->start <= EXTENT_BYTES_MAX) {
      extent->end = job.end;
      return true;
    }
  }
  write_cache.jobs[write_cache.count++] = job;
  return true;
}

static void add_to_read_cache(Job job, bool is_sequential) {
  if (!is_sequential) {
    newest_segment = (newest_segment + 1) % READ_CACHE_SEGMENTS;
    read_cache[newest_segment] = job;
  }
  Job *segment = &read_cache[newest_segment];
  segment->start = fmax(segment->start, job.end - READ_AHEAD_BYTES);
  segment->end = job.end;
}

// Completes the commands that do not need the head.
static void serve_from_caches() {
  if (now() < stalled_until) return;
  while (write_cache.count && !has_delays) dirty_bytes -= length_of(take(&write_cache, 0));
  while (writes.count && (!has_delays || add_to_write_cache(writes.jobs[0]))) {
    Job job = take(&writes, 0);
    fuse_reply_write(job.request, length_of(job));
  }
  for (int i = reads.count - 1; i >= 0; i--)
    if (!has_delays || is_cached(reads.jobs[i])) complete_read(take(&reads, i));
  while (flushes.count && !dirty_bytes) fuse_reply_err(take(&flushes, 0).request, 0);
}

// ---- The head. Its times follow from the model and not from the clock, so a late thread misses no rotation.

// The plan to serve one job of a queue.
typedef struct {
  Queue *queue;
  int index;
  bool is_sequential; // the read-ahead reaches the job without a seek
  double begins_at, first_byte_at;
} Move;

static bool is_within_read_ahead(Job job) {
  double idle_s = fmax(0, job.arrived_at - head_free_at);
  off_t reach = fmin(READ_AHEAD_BYTES, (idle_s + ROTATION_S) * BYTES_PER_S);
  return is_reading_ahead && job.start >= read_cache[newest_segment].start && job.start <= head + reach;
}

static double due_at(const Queue *queue, Job job) {
  if (queue == &reads || writes.count) return job.arrived_at;
  double flushed_at = flushes.count ? flushes.jobs[0].arrived_at : INFINITY;
  return fmax(job.arrived_at, fmin(job.arrived_at + GATHER_S, flushed_at));
}

static double seek_s(off_t target) {
  double distance = labs(target - head);
  return distance < TRACK_BYTES ? 0 : SEEK_MIN_S + (SEEK_MAX_S - SEEK_MIN_S) * sqrt(distance / size);
}

// Returns when the byte at `target` next passes under the head. The small margin absorbs rounding errors.
static double next_pass_at(off_t target, double earliest) {
  double phase = target / BYTES_PER_S;
  return phase + ceil((earliest - phase) / ROTATION_S - 1e-4) * ROTATION_S;
}

static Move plan_move(Queue *queue, int index) {
  Job job = queue->jobs[index];
  Move move = {.queue = queue, .index = index, .is_sequential = queue == &reads && is_within_read_ahead(job)};
  move.begins_at = fmax(due_at(queue, job), fmax(head_free_at, stalled_until));
  move.first_byte_at = move.is_sequential ? head_free_at + (job.start - head) / BYTES_PER_S
                                          : next_pass_at(job.start, move.begins_at + seek_s(job.start));
  return move;
}

// Returns the nearest among `best` and the first `count` jobs of the queue.
static Move nearest_move(Move best, Queue *queue, int count) {
  for (int i = 0; i < count; i++) {
    Move move = plan_move(queue, i);
    if (move.first_byte_at < best.first_byte_at) best = move;
  }
  return best;
}

// Reads have priority, unless writes wait for space in the cache.
static Move choose_move() {
  if (reads.count && now() - reads.jobs[0].arrived_at > STARVED_S) return plan_move(&reads, 0);
  Move idle = {.begins_at = now() + FOREVER_S, .first_byte_at = INFINITY};
  Move best = nearest_move(idle, &reads, fmin(reads.count, QUEUE_DEPTH));
  bool may_write = !reads.count || (writes.count && !flushes.count);
  return may_write ? nearest_move(best, &write_cache, write_cache.count) : best;
}

static void perform_move(Move move) {
  Job job = take(move.queue, move.index);
  double ends_at = move.first_byte_at + length_of(job) / BYTES_PER_S;
  counters.busy_s += ends_at - (move.is_sequential ? head_free_at : move.begins_at);
  counters.seeks += !move.is_sequential && job.start != head;
  if (is_reading_ahead && !move.is_sequential)
    read_cache[newest_segment].end += fmin(READ_AHEAD_BYTES, (move.begins_at - head_free_at) * BYTES_PER_S);
  head = job.end;
  head_free_at = fmax(ends_at, move.begins_at - READ_AHEAD_BYTES / BYTES_PER_S);
  is_reading_ahead = move.queue == &reads;
  while (now() < fmax(ends_at, stalled_until)) wait_for_change(fmax(ends_at, stalled_until));
  if (move.queue == &reads) {
    add_to_read_cache(job, move.is_sequential);
    complete_read(job);
  } else {
    dirty_bytes -= length_of(job);
  }
}

static void *run_head(void *unused) {
  pthread_mutex_lock(&lock);
  for (;;) {
    while (now() < stalled_until) wait_for_change(stalled_until);
    serve_from_caches();
    Move move = choose_move();
    if (move.begins_at > now())
      wait_for_change(move.begins_at);
    else
      perform_move(move);
  }
  return nullptr;
}

static void submit(Queue *queue, fuse_req_t request, off_t start, size_t length) {
  pthread_mutex_lock(&lock);
  if (next_stall_s) stalled_until = now() + next_stall_s;
  next_stall_s = 0;
  assert(queue->count <= REQUESTS_MAX);
  queue->jobs[queue->count++] = (Job){request, start, start + length, now()};
  serve_from_caches();
  if (has_delays || queue->count) pthread_cond_signal(&changed);
  pthread_mutex_unlock(&lock);
}

// ---- The two files

static void read_control(fuse_req_t request, size_t length, off_t start) {
  char text[256];
  pthread_mutex_lock(&lock);
  int used = snprintf(text, sizeof text,
                      "{\"busy_s\":%f,\"flushes\":%ld,\"seeks\":%ld,\"read_bytes\":%ld,\"written_bytes\":%ld}\n",
                      counters.busy_s, counters.flushes, counters.seeks, counters.read_bytes, counters.written_bytes);
  pthread_mutex_unlock(&lock);
  fuse_reply_buf(request, text, start ? 0 : fmin(used, length));
}

static void write_control(fuse_req_t request, const char *data, size_t length) {
  char text[40];
  snprintf(text, sizeof text, "%.*s", (int)length, data);
  pthread_mutex_lock(&lock);
  int delays = has_delays;
  bool is_valid = sscanf(text, "delays %d", &delays) == 1 || sscanf(text, "stall %lf", &next_stall_s) == 1;
  has_delays = delays;
  if (!has_delays) next_stall_s = stalled_until = 0;
  pthread_cond_signal(&changed);
  pthread_mutex_unlock(&lock);
  if (is_valid)
    fuse_reply_write(request, length);
  else
    fuse_reply_err(request, EINVAL);
}

static struct stat attributes_of(fuse_ino_t inode) {
  mode_t mode = inode == FUSE_ROOT_ID ? S_IFDIR | 0700 : S_IFREG | 0600;
  return (struct stat){.st_ino = inode, .st_nlink = 1, .st_mode = mode, .st_size = inode == DISK_INODE ? size : 0};
}

static void on_init(void *unused, struct fuse_conn_info *connection) {
  connection->max_background = connection->congestion_threshold = REQUESTS_MAX;
}

static void on_lookup(fuse_req_t request, fuse_ino_t parent, const char *name) {
  struct fuse_entry_param entry = {.attr_timeout = FOREVER_S, .entry_timeout = FOREVER_S};
  if (strcmp(name, "disk") == 0) entry.ino = DISK_INODE;
  if (strcmp(name, "control") == 0) entry.ino = CONTROL_INODE;
  entry.attr = attributes_of(entry.ino);
  fuse_reply_entry(request, &entry);
}

static void on_getattr(fuse_req_t request, fuse_ino_t inode, struct fuse_file_info *file) {
  struct stat attributes = attributes_of(inode);
  fuse_reply_attr(request, &attributes, FOREVER_S);
}

static void on_open(fuse_req_t request, fuse_ino_t inode, struct fuse_file_info *file) {
  file->direct_io = 1;
  fuse_reply_open(request, file);
}

static void on_read(fuse_req_t request, fuse_ino_t inode, size_t length, off_t start, struct fuse_file_info *file) {
  if (inode == CONTROL_INODE) {
    read_control(request, length, start);
  } else if (start + length > size) {
    fuse_reply_err(request, EINVAL);
  } else {
    counters.read_bytes += length;
    submit(&reads, request, start, length);
  }
}

static void on_write(fuse_req_t request, fuse_ino_t inode, const char *data, size_t length, off_t start,
                     struct fuse_file_info *file) {
  if (inode == CONTROL_INODE) {
    write_control(request, data, length);
  } else if (start + length > size) {
    fuse_reply_err(request, EINVAL);
  } else {
    // Compares first, so that zeros take no memory.
    if (memcmp(content + start, data, length) != 0) memcpy(content + start, data, length);
    counters.written_bytes += length;
    submit(&writes, request, start, length);
  }
}

static void on_fsync(fuse_req_t request, fuse_ino_t inode, int only_data, struct fuse_file_info *file) {
  counters.flushes++;
  submit(&flushes, request, 0, 0);
}

static const struct fuse_lowlevel_ops OPERATIONS = {
    .init = on_init,
    .lookup = on_lookup,
    .getattr = on_getattr,
    .open = on_open,
    .read = on_read,
    .write = on_write,
    .fsync = on_fsync,
};

int main(int argc, char **argv) {
  if (argc != 3) {
    fputs("usage: emulator FOLDER GIB\n", stderr);
    return 2;
  }
  size = atol(argv[2]) << 30;
  content = mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
  if (content == MAP_FAILED) {
    perror("mmap");
    return 1;
  }
  prctl(PR_SET_IO_FLUSHER, 1, 0, 0, 0); // allocations must not wait for writeback to this drive
  struct fuse_args arguments = FUSE_ARGS_INIT(1, argv);
  struct fuse_session *session = fuse_session_new(&arguments, &OPERATIONS, sizeof OPERATIONS, nullptr);
  if (!session || fuse_session_mount(session, argv[1]) != 0) return 1;
  pthread_t thread;
  if (pthread_create(&thread, nullptr, run_head, nullptr) != 0) return 1;
  puts("mounted");
  fflush(stdout);
  return fuse_session_loop(session) != 0;
}

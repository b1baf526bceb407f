/* MD5 (RFC 1321) of up to eight messages at once, one in each lane of a vector. md5_lanes.py is the only user. */
#define Py_LIMITED_API 0x030d0000
#include <Python.h>
#include <stdint.h>
#include <string.h>

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "the words of a message are loaded without conversion");

#ifdef __clang__
#define SHUFFLE __builtin_shufflevector
#else
#define SHUFFLE(first, second, ...) __builtin_shuffle(first, second, (vector){__VA_ARGS__})
#pragma GCC optimize("no-tree-reassoc") /* keeps the order of the sums in COMPRESS */
#endif
#define INLINE static inline __attribute__((always_inline))
#define UNROLL _Pragma("GCC unroll 64")

enum { LANES = 8, BLOCK = 64 };
typedef uint32_t vector __attribute__((vector_size(4 * LANES)));

/* The hash of a message so far. Python stores it in a bytearray. `tail` has the last `length % BLOCK` bytes. */
typedef struct {
    uint32_t words[4];
    uint64_t length;
    char tail[BLOCK];
} state;

typedef struct {
    state hash;
    const char *data;
    size_t size;
} message;

static const int shifts[4][4] = {{7, 12, 17, 22}, {5, 9, 14, 20}, {4, 11, 16, 23}, {6, 10, 15, 21}};
static const uint32_t sines[64] = {
    0xd76aa478, 0xe8c7b756, 0x242070db, 0xc1bdceee, 0xf57c0faf, 0x4787c62a, 0xa8304613, 0xfd469501,
    0x698098d8, 0x8b44f7af, 0xffff5bb1, 0x895cd7be, 0x6b901122, 0xfd987193, 0xa679438e, 0x49b40821,
    0xf61e2562, 0xc040b340, 0x265e5a51, 0xe9b6c7aa, 0xd62f105d, 0x02441453, 0xd8a1e681, 0xe7d3fbc8,
    0x21e1cde6, 0xc33707d6, 0xf4d50d87, 0x455a14ed, 0xa9e3e905, 0xfcefa3f8, 0x676f02d9, 0x8d2a4c8a,
    0xfffa3942, 0x8771f681, 0x6d9d6122, 0xfde5380c, 0xa4beea44, 0x4bdecfa9, 0xf6bb4b60, 0xbebfbc70,
    0x289b7ec6, 0xeaa127fa, 0xd4ef3085, 0x04881d05, 0xd9d4d039, 0xe6db99e5, 0x1fa27cf8, 0xc4ac5665,
    0xf4292244, 0x432aff97, 0xab9423a7, 0xfc93a039, 0x655b59c3, 0x8f0ccc92, 0xffeff47d, 0x85845dd1,
    0x6fa87e4f, 0xfe2ce6e0, 0xa3014314, 0x4e0811a1, 0xf7537e82, 0xbd3af235, 0x2ad7d2bb, 0xeb86d391,
};

/* Adds the 16 words of a block to the four words of a hash. `word` is the type of both: a number or a vector.
   Each step must wait for `b`, the result of the step before. So all terms without `b` are added first. */
#define COMPRESS(word, hash, block) do { \
    word a = hash[0], b = hash[1], c = hash[2], d = hash[3]; \
    UNROLL for (int step = 0; step < 64; step++) { \
        int round = step / 16, shift = shifts[round][step % 4]; \
        int index = round == 0 ? step : round == 1 ? 5 * step + 1 : round == 2 ? 3 * step + 5 : 7 * step; \
        word sum = a + (block[index % 16] + sines[step]); \
        if (round == 1) sum += c & ~d; \
        sum += round == 0 ? d ^ (b & (c ^ d)) : round == 1 ? b & d : round == 2 ? b ^ (c ^ d) : c ^ (b | ~d); \
        a = d, d = c, c = b, b += sum << shift | sum >> (32 - shift); \
    } \
    hash[0] += a, hash[1] += b, hash[2] += c, hash[3] += d; \
} while (0)

static void hash_blocks(uint32_t *words, const char *data, size_t size) {
    uint32_t hash[4] = {words[0], words[1], words[2], words[3]}, block[16];
    for (size_t offset = 0; offset < size; offset += BLOCK) {
        memcpy(block, data + offset, BLOCK);
        COMPRESS(uint32_t, hash, block);
    }
    memcpy(words, hash, sizeof hash);
}

/* Loads eight words of each message, so that `words[n]` has word n of all messages. */
INLINE void load_transposed(vector *words, message **lanes, size_t offset) {
    vector rows[8], pairs[8], quads[8];
    UNROLL for (int i = 0; i < 8; i++) memcpy(&rows[i], lanes[i]->data + offset, sizeof(vector));
    UNROLL for (int i = 0; i < 8; i += 2) {
        pairs[i] = SHUFFLE(rows[i], rows[i + 1], 0, 8, 1, 9, 4, 12, 5, 13);
        pairs[i + 1] = SHUFFLE(rows[i], rows[i + 1], 2, 10, 3, 11, 6, 14, 7, 15);
    }
    UNROLL for (int i = 0; i < 4; i++) {
        int j = i / 2 * 4 + i % 2;
        quads[2 * i] = SHUFFLE(pairs[j], pairs[j + 2], 0, 1, 8, 9, 4, 5, 12, 13);
        quads[2 * i + 1] = SHUFFLE(pairs[j], pairs[j + 2], 2, 3, 10, 11, 6, 7, 14, 15);
    }
    UNROLL for (int i = 0; i < 4; i++) {
        words[i] = SHUFFLE(quads[i], quads[i + 4], 0, 1, 2, 3, 8, 9, 10, 11);
        words[i + 4] = SHUFFLE(quads[i], quads[i + 4], 4, 5, 6, 7, 12, 13, 14, 15);
    }
}

INLINE void hash_lanes(message **lanes, size_t size) {
    vector hash[4], block[16];
    uint32_t words[4][LANES];
    for (int lane = 0; lane < LANES; lane++)
        for (int i = 0; i < 4; i++) words[i][lane] = lanes[lane]->hash.words[i];
    memcpy(hash, words, sizeof hash);
    for (size_t offset = 0; offset < size; offset += BLOCK) {
        if (offset + 8 * BLOCK < size) {
            UNROLL for (int lane = 0; lane < LANES; lane++) __builtin_prefetch(lanes[lane]->data + offset + 8 * BLOCK);
        }
        load_transposed(block, lanes, offset);
        load_transposed(block + 8, lanes, offset + BLOCK / 2);
        COMPRESS(vector, hash, block);
    }
    memcpy(words, hash, sizeof hash);
    for (int lane = 0; lane < LANES; lane++)
        for (int i = 0; i < 4; i++) lanes[lane]->hash.words[i] = words[i][lane];
}

/* `hash_lanes` is compiled once for each instruction set. */
typedef void routine(message **lanes, size_t size);

static void hash_lanes_baseline(message **lanes, size_t size) { hash_lanes(lanes, size); }

#ifdef __x86_64__
__attribute__((target("avx2"))) static void hash_lanes_avx2(message **lanes, size_t size) { hash_lanes(lanes, size); }

__attribute__((target("avx512vl"))) static void hash_lanes_avx512(message **lanes, size_t size) {
    hash_lanes(lanes, size);
}
#endif

/* Returns the routine for an instruction set, or NULL if this processor does not have that set. */
static routine *find_routine(const char *name) {
#ifdef __x86_64__
    if (!strcmp(name, "AVX-512") && __builtin_cpu_supports("avx512vl")) return hash_lanes_avx512;
    if (!strcmp(name, "AVX2") && __builtin_cpu_supports("avx2")) return hash_lanes_avx2;
    if (!strcmp(name, "SSE2")) return hash_lanes_baseline;
#elif defined(__aarch64__)
    if (!strcmp(name, "NEON")) return hash_lanes_baseline;
#endif
    return NULL;
}

static void skip(message *one, size_t size) { one->hash.length += size, one->data += size, one->size -= size; }

/* Moves bytes to the tail until the tail is a whole block, which is then hashed. */
static void fill_tail(message *one) {
    size_t filled = one->hash.length % BLOCK, size = one->size < BLOCK - filled ? one->size : BLOCK - filled;
    if (!size) return;
    memcpy(one->hash.tail + filled, one->data, size);
    skip(one, size);
    if (filled + size == BLOCK) hash_blocks(one->hash.words, one->hash.tail, BLOCK);
}

static void hash_messages(message *messages, int count, routine *hash_together, int lanes_min) {
    for (int i = 0; i < count; i++)
        if (messages[i].hash.length % BLOCK) fill_tail(&messages[i]);
    for (;;) { /* each round finishes the whole blocks of the shortest message */
        message *lanes[LANES];
        int used = 0;
        size_t size = SIZE_MAX;
        for (message *one = messages; one < messages + count; one++) {
            if (one->size >= BLOCK) lanes[used++] = one, size = one->size < size ? one->size : size;
        }
        if (!used) break;
        size -= size % BLOCK;
        for (int lane = used; lane < LANES; lane++) lanes[lane] = lanes[0]; /* idle lanes repeat a message */
        if (used >= lanes_min) hash_together(lanes, size);
        for (int lane = 0; lane < used; lane++) {
            if (used < lanes_min) hash_blocks(lanes[lane]->hash.words, lanes[lane]->data, size);
            skip(lanes[lane], size);
        }
    }
    for (int i = 0; i < count; i++) fill_tail(&messages[i]);
}

static PyObject *update(PyObject *module, PyObject *arguments) {
    PyObject *pairs;
    const char *name;
    int lanes_min, count = 0;
    if (!PyArg_ParseTuple(arguments, "O!si", &PyTuple_Type, &pairs, &name, &lanes_min)) return NULL;
    routine *hash_together = find_routine(name);
    if (!hash_together) return PyErr_Format(PyExc_ValueError, "this processor does not have %s", name);
    if (PyTuple_Size(pairs) > LANES) return PyErr_Format(PyExc_ValueError, "there are more than %d messages", LANES);

    Py_buffer states[LANES], data[LANES];
    message messages[LANES];
    while (count < PyTuple_Size(pairs) && !PyErr_Occurred()
           && PyArg_ParseTuple(PyTuple_GetItem(pairs, count), "w*y*", &states[count], &data[count])) {
        if (states[count].len == sizeof(state)) memcpy(&messages[count].hash, states[count].buf, sizeof(state));
        else PyErr_Format(PyExc_ValueError, "a state must have %zu bytes", sizeof(state));
        messages[count].data = data[count].buf, messages[count].size = data[count].len;
        count++;
    }
    if (!PyErr_Occurred()) {
        Py_BEGIN_ALLOW_THREADS
        hash_messages(messages, count, hash_together, lanes_min);
        Py_END_ALLOW_THREADS
        for (int i = 0; i < count; i++) memcpy(states[i].buf, &messages[i].hash, sizeof(state));
    }
    while (count--) PyBuffer_Release(&states[count]), PyBuffer_Release(&data[count]);
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

static PyObject *supports(PyObject *module, PyObject *name) {
    const char *text = PyUnicode_AsUTF8AndSize(name, NULL);
    return text ? PyBool_FromLong(find_routine(text) != NULL) : NULL;
}

static PyMethodDef methods[] = {{"update", update, METH_VARARGS, NULL}, {"supports", supports, METH_O, NULL}, {NULL}};
static PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_md5_lanes", NULL, 0, methods};

PyMODINIT_FUNC PyInit__md5_lanes(void) { return PyModuleDef_Init(&definition); }

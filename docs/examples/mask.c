// A module for a view: it leaves out records without a value, and replaces digits in values by `#`, for example to hide card numbers.
//
//   clang --target=wasm32 -std=c2x -O2 -nostdlib -Wl,--no-entry -o mask.wasm mask.c
//
// clang needs lld for that. On Debian: apt install clang lld

#define EXPORT(name) __attribute__((export_name(name)))
#define PAGE 65536
#define NONE 0xffffffffu

typedef unsigned char byte;

extern byte __heap_base;  // Free memory begins here. The linker says where.
static byte *unused = &__heap_base;

// Returns a place for so many bytes. The instance ends with its batch, so nothing is given back.
EXPORT("allocate") byte *allocate(unsigned length) {
    byte *place = unused;
    unused += length;
    unsigned missing = (unsigned)unused - __builtin_wasm_memory_size(0) * PAGE;
    if ((int)missing > 0) __builtin_wasm_memory_grow(0, (missing + PAGE - 1) / PAGE);
    return place;
}

static unsigned read(byte **at) {
    unsigned number;
    __builtin_memcpy(&number, *at, 4);
    *at += 4;
    return number;
}

static void write(byte **at, unsigned number) {
    __builtin_memcpy(*at, &number, 4);
    *at += 4;
}

EXPORT("select") unsigned long long select(byte *records, unsigned length) {
    // No answer is longer than its records.
    byte *answer = allocate(length), *out = answer, *end = records + length;
    for (unsigned index = 0; records < end; index++) {
        unsigned key = read(&records);
        if (key != NONE) records += key;
        unsigned value = read(&records);
        if (value == NONE) continue;
        write(&out, index);
        write(&out, value);
        for (; value > 0; value--, records++) *out++ = *records >= '0' && *records <= '9' ? '#' : *records;
    }
    return (unsigned long long)(unsigned)answer << 32 | (unsigned)(out - answer);
}

// The TLS of a small device. Each library has its own file. Every failure ends the program.
#include <stddef.h>

struct bytes {
    unsigned char *data;
    size_t length;
};

// All in DER. The device has only its own certificate, without that of its CA.
struct credentials {
    struct bytes root, certificate, key;
};

// Performs the handshake with `localhost`, and asks for records of at most `record_bytes`.
void tls_open(int socket, const struct credentials *credentials, size_t record_bytes);
void tls_write(const unsigned char *data, size_t length);
// Reads at least one byte, and returns their number.
size_t tls_read(unsigned char *data, size_t room);

_Noreturn void fail(const char *step, int code);

// Returns the code of RFC 6066 for a size from 512 to 4,096.
static inline unsigned char fragment_code(size_t bytes) { return (unsigned char)(__builtin_ctzl(bytes) - 8); }

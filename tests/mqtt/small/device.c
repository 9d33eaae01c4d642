// A device of MQTT 3.1.1: publishes a reading, and then prints the size of each retained value that it gets.
//
//     device PORT ROOT CERTIFICATE KEY RECORD_BYTES TOPIC FILTER VALUES
#include "device.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { CONNACK = 0x20, RETAINED = 0x31, PUBLISH_QOS_1 = 0x32, PUBACK = 0x40, SUBSCRIBE = 0x82, SUBACK = 0x90 };

static unsigned char body[1 << 16];

_Noreturn void fail(const char *step, int code) {
    fprintf(stderr, "%s: %d\n", step, code);
    exit(1);
}

static struct bytes read_file(const char *path) {
    enum { ROOM = 4096 };
    FILE *file = fopen(path, "rb");
    struct bytes bytes = {malloc(ROOM), 0};
    if (!file || !bytes.data) fail(path, 0);
    bytes.length = fread(bytes.data, 1, ROOM, file);
    fclose(file);
    return bytes;
}

static void read_exactly(unsigned char *data, size_t length) {
    for (size_t done = 0; done < length;) done += tls_read(data + done, length - done);
}

// Reads a packet of this kind into `body`, and returns its length.
static size_t expect(unsigned char kind) {
    unsigned char byte;
    read_exactly(&byte, 1);
    if (byte != kind) fail("another packet", byte);
    size_t length = 0;
    for (int shift = 0; shift == 0 || byte & 128; shift += 7) {
        read_exactly(&byte, 1);
        length |= (size_t)(byte & 127) << shift;
    }
    if (length > sizeof body) fail("a large packet", (int)length);
    read_exactly(body, length);
    return length;
}

// Sends a packet below 128 bytes: a head, a text with its length, and a tail.
static void send_packet(unsigned char kind, const char *head, size_t head_bytes, const char *text, const char *tail, size_t tail_bytes) {
    size_t text_bytes = strlen(text);
    unsigned char packet[129] = {kind, (unsigned char)(head_bytes + 2 + text_bytes + tail_bytes)};
    if (head_bytes + 2 + text_bytes + tail_bytes > 127) fail("a long text", 0);
    memcpy(packet + 2, head, head_bytes);
    packet[3 + head_bytes] = (unsigned char)text_bytes;
    memcpy(packet + 4 + head_bytes, text, text_bytes);
    memcpy(packet + 4 + head_bytes + text_bytes, tail, tail_bytes);
    tls_write(packet, 2 + (size_t)packet[1]);
}

int main(int count, char **words) {
    if (count != 9) fail("arguments", count);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(words[1])), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int connection = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(connection, (struct sockaddr *)&address, sizeof address)) fail("connect", 0);
    struct credentials credentials = {read_file(words[2]), read_file(words[3]), read_file(words[4])};
    tls_open(connection, &credentials, (size_t)atoi(words[5]));

    send_packet(0x10, "\0\4MQTT\4\2\0\0", 10, "", "", 0);
    expect(CONNACK);
    if (body[1]) fail("CONNACK", body[1]);
    // The packet id is 1, and the reading 42.
    send_packet(PUBLISH_QOS_1, "", 0, words[6], "\0\00142", 4);
    expect(PUBACK);
    send_packet(SUBSCRIBE, "\0\2", 2, words[7], "\0", 1);
    expect(SUBACK);
    for (int left = atoi(words[8]); left > 0; left--) {
        size_t length = expect(RETAINED);
        printf("%zu\n", length - 2 - (size_t)(body[0] << 8 | body[1]));
    }
    return 0;
}

// A work queue with nats.c. tests/clients/README.md lists the steps, which are the same for all libraries.
// The program is short-lived and frees nothing.

#include <nats/nats.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { BURST = 4000, WAIT_MS = 30000 };

static jsCtx *js;
static jsErrCode code;
static atomic_int refused;

// Completes the line of JSON that `main` has begun, and ends the program.
static void fail(int line, const char *reason) {
    printf("}, \"ok\": false, \"error\": \"line %d: %s (%d)\"}\n", line, reason, code);
    nats_PrintLastErrorStack(stderr);
    exit(1);
}

static void check(int line, natsStatus status) {
    if (status != NATS_OK) fail(line, natsStatus_GetText(status));
}

static void expect(int line, const char *name, long long value, long long wanted) {
    static int facts;
    printf("%s\"%s\": %lld", facts++ ? ", " : "", name, value);
    if (value != wanted) fail(line, name);
}

#define CHECK(call) check(__LINE__, call)
#define EXPECT(...) expect(__LINE__, __VA_ARGS__)

static const char *option(char **arguments, const char *name) {
    while (*arguments && strcmp(*arguments++, name)) {}
    if (!*arguments) fail(__LINE__, name);
    return *arguments;
}

static void count_refusal(jsCtx *context, jsPubAckErr *error, void *closure) { refused++; }

static void back_off(void) {
    for (int again = 0; again < 2; again++) {
        jsPubAck *stored;
        CHECK(js_Publish(&stored, js, "c.retry", "job", 3, &(jsPubOptions){.MsgId = "one"}, &code));
        EXPECT(again ? "duplicate" : "published", stored->Sequence == 1 && stored->Duplicate == again, true);
    }
    jsSubOptions options;
    jsSubOptions_Init(&options);
    options.Config.BackOff = (int64_t[]){100e6, 300e6, 60e9};
    options.Config.BackOffLen = 3;
    options.Config.MaxDeliver = 5;
    natsSubscription *retry;
    CHECK(js_PullSubscribe(&retry, js, "c.retry", "retry", NULL, &options, &code));
    int64_t began = nats_Now();
    for (int delivery = 1; delivery <= 4; delivery++) {
        natsMsgList list;
        jsMsgMetaData *meta;
        const char *id;
        CHECK(natsSubscription_Fetch(&list, retry, 1, WAIT_MS, &code));
        natsMsg *m = list.Msgs[0];
        CHECK(natsMsg_GetMetaData(&meta, m));
        CHECK(natsMsgHeader_Get(m, "Nats-Msg-Id", &id));
        EXPECT("same message", !strcmp(natsMsg_GetSubject(m), "c.retry") && !strcmp(natsMsg_GetData(m), "job") && !strcmp(id, "one"), true);
        EXPECT("deliveries", meta->NumDelivered, delivery);
        if (delivery == 3) {
            EXPECT("has backed off", nats_Now() - began > 390, true);
            CHECK(natsMsg_Nak(m, NULL));
        }
        if (delivery == 4) CHECK(natsMsg_AckSync(m, NULL, &code));
    }
}

static void publish_and_pull(void) {
    for (int n = 0; n < BURST; n++) {
        char text[16];
        CHECK(js_PublishAsync(js, "c.burst", text, sprintf(text, "%d", n), NULL));
    }
    CHECK(js_PublishAsyncComplete(js, &(jsPubOptions){.MaxWait = WAIT_MS}));
    EXPECT("refused", refused, 0);
    natsSubscription *workers;
    jsConsumerInfo *info;
    CHECK(js_PullSubscribe(&workers, js, "c.burst", "workers", NULL, NULL, &code));
    CHECK(natsSubscription_GetConsumerInfo(&info, workers, NULL, &code));
    EXPECT("pending", info->NumPending, BURST);
    int pulled = 0, in_order = 0;
    while (pulled < BURST - 100) {
        natsMsgList list;
        CHECK(natsSubscription_Fetch(&list, workers, 300 - pulled % 300, WAIT_MS, &code));
        for (int n = 0; n < list.Count; n++) {
            in_order += atoi(natsMsg_GetData(list.Msgs[n])) == pulled++;
            CHECK(pulled % 300 ? natsMsg_Ack(list.Msgs[n], NULL) : natsMsg_AckSync(list.Msgs[n], NULL, &code));
        }
    }
    EXPECT("pulled in order", in_order, BURST - 100);
    CHECK(natsSubscription_GetConsumerInfo(&info, workers, NULL, &code));
    EXPECT("still pending", info->NumPending, 100);
    EXPECT("open", info->NumAckPending, 0);
    EXPECT("floor", info->AckFloor.Stream, BURST - 99);
}

int main(int count, char **arguments) {
    printf("{\"scenario\": \"work_queue\", \"outcome\": {");
    natsOptions *options;
    natsConnection *client;
    CHECK(natsOptions_Create(&options));
    CHECK(natsOptions_SetURL(options, option(arguments, "--url")));
    CHECK(natsOptions_SetSecure(options, true));
    // This version compares only the DNS names of a certificate, not its addresses.
    CHECK(natsOptions_SetExpectedHostname(options, "localhost"));
    CHECK(natsOptions_LoadCATrustedCertificates(options, option(arguments, "--ca")));
    CHECK(natsOptions_LoadCertificatesChain(options, option(arguments, "--cert"), option(arguments, "--key")));
    CHECK(natsConnection_Connect(&client, options));
    CHECK(natsConnection_JetStream(&js, client, &(jsOptions){.Wait = WAIT_MS, .PublishAsync.ErrHandler = count_refusal}));

    jsStreamConfig config;
    jsStreamInfo *info;
    jsAccountInfo *account;
    jsStreamConfig_Init(&config);
    config.Name = "C";
    config.Subjects = (const char *[]){"c.>"};
    config.SubjectsLen = 1;
    config.Retention = js_WorkQueuePolicy;
    CHECK(js_AddStream(&info, js, &config, NULL, &code));
    EXPECT("created", info->Config->MaxMsgs, -1);
    CHECK(js_GetAccountInfo(&account, js, NULL, &code));
    EXPECT("streams in the account", account->Streams, 1);
    back_off();
    publish_and_pull();
    CHECK(js_GetStreamInfo(&info, js, "C", NULL, &code));
    EXPECT("messages", info->State.Msgs, 100);
    EXPECT("last sequence", info->State.LastSeq, BURST + 1);
    CHECK(js_PurgeStream(js, "C", NULL, &code));
    CHECK(js_GetStreamInfo(&info, js, "C", NULL, &code));
    EXPECT("after the purge", info->State.Msgs, 0);
    CHECK(js_DeleteStream(js, "C", NULL, &code));
    EXPECT("deleted", js_GetStreamInfo(&info, js, "C", NULL, &code) == NATS_NOT_FOUND, true);
    printf("}, \"ok\": true, \"error\": null}\n");
    return 0;
}

// A work queue with nats.go. tests/clients/README.md lists the steps, which are the same for all libraries.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/nats-io/nats.go"
)

const burst = 4000
const wait = 30 * time.Second

var facts = map[string]any{}

// end prints the result and ends the program.
func end(err error) {
	result := map[string]any{"scenario": "work_queue", "outcome": facts, "ok": err == nil, "error": nil}
	status := 0
	if err != nil {
		result["error"], status = fmt.Sprintf("after %d facts: %v", len(facts), err), 1
	}
	json.NewEncoder(os.Stdout).Encode(result)
	os.Exit(status)
}

func check(err error) {
	if err != nil {
		end(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(name string, value, wanted any) {
	facts[name] = value
	if fmt.Sprint(value) != fmt.Sprint(wanted) {
		end(fmt.Errorf("%s: %v instead of %v", name, value, wanted))
	}
}

func backOff(js nats.JetStreamContext) {
	for _, name := range []string{"published", "duplicate"} {
		stored := must(js.Publish("go.retry", []byte("job"), nats.MsgId("one")))
		expect(name, []any{stored.Stream, stored.Sequence, stored.Duplicate}, []any{"GO", 1, name == "duplicate"})
	}
	delays := []time.Duration{100 * time.Millisecond, 300 * time.Millisecond, time.Minute}
	retry := must(js.PullSubscribe("go.retry", "retry", nats.BackOff(delays), nats.MaxDeliver(5)))
	began := time.Now()
	for delivery := 1; delivery <= 4; delivery++ {
		m := must(retry.Fetch(1))[0]
		meta := must(m.Metadata())
		seen := []any{m.Subject, string(m.Data), m.Header.Get("Nats-Msg-Id"), meta.Sequence.Stream, meta.NumDelivered}
		expect(fmt.Sprint("delivery ", delivery), seen, []any{"go.retry", "job", "one", 1, delivery})
		if delivery == 3 {
			expect("has backed off", time.Since(began) > 390*time.Millisecond, true)
			check(m.Nak())
		} else if delivery == 4 {
			check(m.AckSync())
		}
	}
}

func publishAndPull(js nats.JetStreamContext) {
	var answers []nats.PubAckFuture
	for n := 0; n < burst; n++ {
		answers = append(answers, must(js.PublishAsync("go.burst", []byte(fmt.Sprint(n)))))
	}
	inOrder := 0
	for n, answer := range answers {
		select {
		case stored := <-answer.Ok():
			if stored.Sequence == uint64(n+2) {
				inOrder++
			}
		case err := <-answer.Err():
			end(err)
		case <-time.After(wait):
			end(fmt.Errorf("publish %d got no answer", n))
		}
	}
	expect("stored in order", inOrder, burst)
	workers := must(js.PullSubscribe("go.burst", "workers"))
	expect("pending", must(workers.ConsumerInfo()).NumPending, burst)
	inOrder = 0
	for pulled := 0; pulled < burst-100; {
		for _, m := range must(workers.Fetch(300 - pulled%300)) {
			if string(m.Data) == fmt.Sprint(pulled) {
				inOrder++
			}
			if pulled++; pulled%300 == 0 {
				check(m.AckSync())
			} else {
				check(m.Ack())
			}
		}
	}
	expect("pulled in order", inOrder, burst-100)
	info := must(workers.ConsumerInfo())
	expect("consumer", []any{info.NumPending, info.NumAckPending, info.AckFloor.Stream}, []any{100, 0, burst - 99})
}

func main() {
	option := map[string]string{}
	for n, value := range os.Args[1:] {
		option[os.Args[n]] = value
	}
	client := must(nats.Connect(option["--url"], nats.RootCAs(option["--ca"]), nats.ClientCert(option["--cert"], option["--key"])))
	js := must(client.JetStream(nats.MaxWait(wait), nats.PublishAsyncMaxPending(burst+1)))
	created := must(js.AddStream(&nats.StreamConfig{Name: "GO", Subjects: []string{"go.>"}, Retention: nats.WorkQueuePolicy}))
	expect("created", created.Config.MaxMsgs, -1)
	expect("streams in the account", must(js.AccountInfo()).Streams, 1)
	backOff(js)
	publishAndPull(js)
	state := must(js.StreamInfo("GO")).State
	expect("stream", []any{state.Msgs, state.LastSeq, state.Consumers}, []any{100, burst + 1, 2})
	check(js.PurgeStream("GO"))
	expect("after the purge", must(js.StreamInfo("GO")).State.Msgs, 0)
	check(js.DeleteStream("GO"))
	_, err := js.StreamInfo("GO")
	expect("deleted", errors.Is(err, nats.ErrStreamNotFound), true)
	end(nil)
}

// Webhookcheck reads the requests that the webhook test of package node has recorded, as receivers
// would: with the CloudEvents SDK, with the notification types of CNCF distribution, and with the
// signature check of Flux. It fails unless each webhook has every expected event, in order.
//
//	webhookcheck RECORD
package main

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"

	ceevent "github.com/cloudevents/sdk-go/v2/event"
	cehttp "github.com/cloudevents/sdk-go/v2/protocol/http"
	"github.com/distribution/distribution/v3/notifications"
)

// record is the file that the test writes.
type record struct {
	Secret, Registry string
	Expected         []change
	Requests         map[string][]request // by webhook, in the order in which they were accepted
}

// change is the content of an event. Kind is tagged, untagged or deleted.
type change struct{ Kind, Repository, Tag, Digest string }

type request struct {
	Header http.Header
	Body   []byte
}

// event is a decoded event.
type event struct {
	id, registry string
	change
}

// decoder returns the events of a request.
type decoder func(request) ([]event, error)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "webhookcheck:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 1 {
		return errors.New("usage: webhookcheck RECORD")
	}
	text, err := os.ReadFile(args[0])
	if err != nil {
		return err
	}
	var r record
	if err := json.Unmarshal(text, &r); err != nil {
		return err
	}
	if len(r.Expected) == 0 {
		return errors.New("the record expects no events")
	}
	return cmp.Or(r.check("cloudevents", decodeCloudEvent), r.check("cloudevents-batch", decodeCloudEventBatch),
		r.check("distribution", decodeEnvelope), r.check("distribution-batch", decodeEnvelope))
}

func (r record) check(name string, decode decoder) error {
	seen := map[string]change{}
	total := 0
	for i, req := range r.Requests[name] {
		events, err := decode(req)
		if err == nil && (len(events) == 0 || (len(events) > 1 && !strings.HasSuffix(name, "-batch"))) {
			err = fmt.Errorf("it has %d events", len(events))
		}
		if err = cmp.Or(err, checkSignature(req, r.Secret)); err != nil {
			return fmt.Errorf("%s, request %d: %w: %s", name, i, err, req.Body)
		}
		for _, got := range events {
			want, isDuplicate := seen[got.id]
			if !isDuplicate && len(seen) < len(r.Expected) {
				want = r.Expected[len(seen)]
				if strings.HasPrefix(name, "distribution") && want.Kind == "untagged" { // distribution names no digest for a deleted tag
					want.Digest = ""
				}
			}
			if got.change != want || got.registry != r.Registry {
				return fmt.Errorf("%s, request %d: got %v, want %v", name, i, got, want)
			}
			seen[got.id] = got.change
		}
		total += len(events)
	}
	if len(seen) != len(r.Expected) {
		return fmt.Errorf("%s: %d of %d events arrived", name, len(seen), len(r.Expected))
	}
	fmt.Printf("%s: %d events arrived in order and signed, in %d requests, with %d duplicates\n", name, len(seen), len(r.Requests[name]), total-len(seen))
	return nil
}

// checkSignature makes the check of a Flux Receiver of the type generic-hmac: X-Signature names a hash, and
// has the HMAC of the whole body in hexadecimal after "=".
func checkSignature(req request, secret string) error {
	hash, text, _ := strings.Cut(req.Header.Get("X-Signature"), "=")
	signature, err := hex.DecodeString(text)
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write(req.Body)
	if err != nil || hash != "sha256" || !hmac.Equal(signature, mac.Sum(nil)) {
		return errors.New("the signature is wrong")
	}
	return nil
}

func (req request) toHTTP() *http.Request {
	httpReq := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(req.Body))
	httpReq.Header = req.Header
	return httpReq
}

func decodeCloudEvent(req request) ([]event, error) {
	one, err := cehttp.NewEventFromHTTPRequest(req.toHTTP())
	if err != nil {
		return nil, err
	}
	return convertCloudEvents(*one)
}

func decodeCloudEventBatch(req request) ([]event, error) {
	if !cehttp.IsHTTPBatch(req.Header) {
		return nil, errors.New("it is not in batched mode")
	}
	batch, err := cehttp.NewEventsFromHTTPRequest(req.toHTTP())
	if err != nil {
		return nil, err
	}
	return convertCloudEvents(batch...)
}

func convertCloudEvents(batch ...ceevent.Event) (events []event, err error) {
	for _, e := range batch {
		var data struct{ Registry, Repository, Tag, Digest string }
		if err := cmp.Or(e.Validate(), e.DataAs(&data)); err != nil {
			return nil, err
		}
		events = append(events, event{e.ID(), data.Registry, change{strings.TrimPrefix(e.Type(), "flotilla.image."), data.Repository, data.Tag, data.Digest}})
	}
	return events, nil
}

func decodeEnvelope(req request) (events []event, err error) {
	var envelope notifications.Envelope // its events are of an interface type, so they are decoded again below
	var typed struct{ Events []notifications.Event }
	if err := cmp.Or(json.Unmarshal(req.Body, &envelope), json.Unmarshal(req.Body, &typed)); err != nil {
		return nil, err
	}
	if req.Header.Get("Content-Type") != notifications.EventsMediaType {
		return nil, errors.New("it lacks the media type of an envelope")
	}
	for _, e := range typed.Events {
		c := change{Repository: e.Target.Repository, Tag: e.Target.Tag, Digest: e.Target.Digest.String()}
		switch {
		case e.Timestamp.IsZero():
			return nil, errors.New("an event has no time")
		case e.Action == notifications.EventActionPush:
			c.Kind = "tagged"
		case e.Action == notifications.EventActionDelete && c.Digest == "":
			c.Kind = "untagged"
		case e.Action == notifications.EventActionDelete:
			c.Kind = "deleted"
		}
		events = append(events, event{e.ID, e.Request.Host, c})
	}
	return events, nil
}

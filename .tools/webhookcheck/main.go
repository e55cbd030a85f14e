// Webhookcheck reads the requests that the webhook test of package node has recorded, as receivers
// would: with the CloudEvents SDK, with the notification types of CNCF distribution, and with the
// signature check of Flux. It fails unless each format has every expected event, in order.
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

	cehttp "github.com/cloudevents/sdk-go/v2/protocol/http"
	"github.com/distribution/distribution/v3/notifications"
)

// record is the file that the test writes.
type record struct {
	Secret, Registry string
	Expected         []change
	Requests         map[string][]request // by format, in the order in which they were accepted
}

// change is what an event says. Kind is tagged, untagged or deleted.
type change struct{ Kind, Repository, Tag, Digest string }

type request struct {
	Header http.Header
	Body   []byte
}

// decoder returns the ID of a request's event, the registry that it names, and its change.
type decoder func(request) (id, registry string, c change, err error)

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
	if err := cmp.Or(r.check("cloudevents", decodeCloudEvent), r.check("distribution", decodeNotification)); err != nil {
		return err
	}
	fmt.Printf("webhooks: %d events arrived in order and signed in both formats, with %d and %d duplicates\n",
		len(r.Expected), len(r.Requests["cloudevents"])-len(r.Expected), len(r.Requests["distribution"])-len(r.Expected))
	return nil
}

func (r record) check(format string, decode decoder) error {
	seen := map[string]change{}
	for i, req := range r.Requests[format] {
		id, registry, got, err := decode(req)
		if err = cmp.Or(err, checkSignature(req, r.Secret)); err != nil {
			return fmt.Errorf("%s, request %d: %w: %s", format, i, err, req.Body)
		}
		want, isDuplicate := seen[id]
		if !isDuplicate && len(seen) < len(r.Expected) {
			want = r.Expected[len(seen)]
			if format == "distribution" && want.Kind == "untagged" { // distribution names no digest for a deleted tag
				want.Digest = ""
			}
		}
		if got != want || registry != r.Registry {
			return fmt.Errorf("%s, request %d: got %v of %s, want %v", format, i, got, registry, want)
		}
		seen[id] = got
	}
	if len(seen) != len(r.Expected) {
		return fmt.Errorf("%s: %d of %d events arrived", format, len(seen), len(r.Expected))
	}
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

func decodeCloudEvent(req request) (id, registry string, c change, err error) {
	httpReq := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(req.Body))
	httpReq.Header = req.Header
	event, err := cehttp.NewEventFromHTTPRequest(httpReq)
	if err != nil {
		return "", "", c, err
	}
	var data struct{ Registry, Repository, Tag, Digest string }
	err = cmp.Or(event.Validate(), event.DataAs(&data))
	return event.ID(), data.Registry, change{strings.TrimPrefix(event.Type(), "flotilla.image."), data.Repository, data.Tag, data.Digest}, err
}

func decodeNotification(req request) (id, registry string, c change, err error) {
	var envelope notifications.Envelope // its events are of an interface type, so they are decoded again below
	var typed struct{ Events []notifications.Event }
	if err := cmp.Or(json.Unmarshal(req.Body, &envelope), json.Unmarshal(req.Body, &typed)); err != nil {
		return "", "", c, err
	}
	if len(envelope.Events) != 1 || req.Header.Get("Content-Type") != notifications.EventsMediaType {
		return "", "", c, errors.New("it is not an envelope with one event")
	}
	e := typed.Events[0]
	c = change{Repository: e.Target.Repository, Tag: e.Target.Tag, Digest: e.Target.Digest.String()}
	switch {
	case e.Timestamp.IsZero():
		err = errors.New("the event has no time")
	case e.Action == notifications.EventActionPush:
		c.Kind = "tagged"
	case e.Action == notifications.EventActionDelete && c.Digest == "":
		c.Kind = "untagged"
	case e.Action == notifications.EventActionDelete:
		c.Kind = "deleted"
	}
	return e.ID, e.Request.Host, c, err
}

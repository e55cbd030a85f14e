package webhook

import (
	"cmp"
	"encoding/json"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	cloudEventsMediaType      = "application/cloudevents+json"
	cloudEventsBatchMediaType = "application/cloudevents-batch+json"
	distributionMediaType     = "application/vnd.docker.distribution.events.v2+json"

	// cloudEventTypePrefix contains "image", by which Argo CD Image Updater recognizes an event.
	cloudEventTypePrefix = "flotilla.image."
)

// cloudEvent is an event in the JSON format of CloudEvents 1.0.
type cloudEvent struct {
	SpecVersion     string    `json:"specversion"`
	ID              string    `json:"id"`
	Source          string    `json:"source"`
	Type            string    `json:"type"`
	Subject         string    `json:"subject"`
	Time            time.Time `json:"time"`
	DataContentType string    `json:"datacontenttype"`
	Data            eventData `json:"data"`
}

type eventData struct {
	Registry       string        `json:"registry"`
	Repository     string        `json:"repository"`
	Tag            string        `json:"tag,omitempty"`
	Digest         digest.Digest `json:"digest,omitempty"`         // the image that got or lost the tag
	PreviousDigest digest.Digest `json:"previousDigest,omitempty"` // only if a tag has moved
	MediaType      string        `json:"mediaType,omitempty"`      // absent once the image is deleted
	Size           int64         `json:"size,omitempty"`           // of the manifest, in bytes
	Account        string        `json:"account,omitempty"`
	Copy           bool          `json:"copy,omitempty"`     // the tag is an old one that was restored, put back or first synced
	Sequence       uint64        `json:"sequence,omitempty"` // number of the change in the history
	Missed         int64         `json:"missed,omitempty"`   // events lost since the last delivery, at most
}

// distributionEvent has the fields of an event of CNCF distribution that the history knows, and four of
// its own at the end.
type distributionEvent struct {
	ID        string    `json:"id"`
	Timestamp time.Time `json:"timestamp"`
	Action    string    `json:"action"`
	Target    struct {
		MediaType  string        `json:"mediaType,omitempty"`
		Digest     digest.Digest `json:"digest,omitempty"`
		Size       int64         `json:"size,omitempty"`
		Length     int64         `json:"length,omitempty"`
		Repository string        `json:"repository"`
		URL        string        `json:"url,omitempty"`
		Tag        string        `json:"tag,omitempty"`
	} `json:"target"`
	Request struct {
		Host   string `json:"host"`
		Method string `json:"method,omitempty"`
	} `json:"request"`
	Actor struct {
		Name string `json:"name,omitempty"`
	} `json:"actor"`
	Source struct {
		Addr string `json:"addr"`
	} `json:"source"`

	PreviousDigest digest.Digest `json:"previousDigest,omitempty"`
	Copy           bool          `json:"copy,omitempty"`
	Sequence       uint64        `json:"sequence,omitempty"`
	Missed         int64         `json:"missed,omitempty"`
}

// encodeEvents returns the request body for batch in the format of h, and its media type. The first event
// carries missed, the number of lost events. A webhook that uses batches always gets an array, so that its
// receiver needs only one parser.
func (s *Service) encodeEvents(h *hook, batch []event, missed int64) (body []byte, mediaType string, err error) {
	if h.Format == admin.FormatDistribution {
		events := make([]distributionEvent, len(batch))
		for i, e := range batch {
			events[i] = newDistributionEvent(e, s.describeEvent(h, e))
		}
		events[0].Missed = missed
		body, err = json.Marshal(map[string][]distributionEvent{"events": events})
		return body, cmp.Or(h.ContentType, distributionMediaType), err
	}
	source := "flotilla" // receivers recognize a duplicate by source and ID, so neither may depend on the sending node
	if name := cmp.Or(h.Registry, s.cfg.RegistryName); name != "" {
		source = "//" + name
	}
	events := make([]cloudEvent, len(batch))
	for i, e := range batch {
		events[i] = newCloudEvent(e, s.describeEvent(h, e), source)
	}
	events[0].Data.Missed = missed
	if h.Batch > 1 {
		body, err = json.Marshal(events)
		return body, cmp.Or(h.ContentType, cloudEventsBatchMediaType), err
	}
	body, err = json.Marshal(&events[0])
	return body, cmp.Or(h.ContentType, cloudEventsMediaType), err
}

func (s *Service) describeEvent(h *hook, e event) eventData {
	c := e.change
	data := eventData{
		Registry: cmp.Or(h.Registry, s.cfg.RegistryName, s.cfg.PublicAddress), Repository: c.Repository, Tag: e.tag,
		Digest: cmp.Or(c.Digest, c.Before), Account: c.By, Copy: c.IsCopy, Sequence: c.Number,
	}
	if e.kind == admin.EventTagged {
		data.PreviousDigest = c.Before
		if m, err := s.cfg.Catalog.ManifestHere(c.Repository, c.Digest); err == nil {
			data.MediaType = m.MediaType
			data.Size = m.Size
		}
	}
	return data
}

func newCloudEvent(e event, data eventData, source string) cloudEvent {
	subject := data.Repository + ":" + e.tag
	if e.tag == "" {
		subject = data.Repository + "@" + data.Digest.String()
	}
	return cloudEvent{
		SpecVersion: "1.0", ID: e.id(), Source: source, Type: cloudEventTypePrefix + e.kind, Subject: subject,
		Time: e.change.Time.UTC(), DataContentType: "application/json", Data: data,
	}
}

func newDistributionEvent(e event, data eventData) distributionEvent {
	d := distributionEvent{ID: e.id(), Timestamp: e.change.Time.UTC(), PreviousDigest: data.PreviousDigest, Copy: data.Copy, Sequence: data.Sequence}
	d.Request.Host = data.Registry
	d.Source.Addr = data.Registry
	d.Actor.Name = data.Account
	d.Target.Repository = data.Repository
	d.Target.Tag = data.Tag
	d.Target.Digest = data.Digest
	switch e.kind {
	case admin.EventTagged:
		d.Action = "push"
		d.Request.Method = http.MethodPut
		d.Target.MediaType, d.Target.Size, d.Target.Length = data.MediaType, data.Size, data.Size
		d.Target.URL = "https://" + data.Registry + "/v2/" + data.Repository + "/manifests/" + data.Digest.String()
	case admin.EventUntagged: // in this format, a deletion with a digest means that the manifest is gone
		d.Action = "delete"
		d.Request.Method = http.MethodDelete
		d.Target.Digest, d.PreviousDigest = "", data.Digest
	case admin.EventDeleted:
		d.Action = "delete"
		d.Request.Method = http.MethodDelete
	default:
		d.Action = e.kind
	}
	return d
}

package webhook

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestPath is the peer route at which a node sends the test event of the webhook in ?name=.
const TestPath = "/node/webhook/test"

// The test event names an image, because receivers refuse events without one.
const (
	testEventKind  = "test"
	testRepository = "flotilla/webhook-test"
	testTag        = "test"
)

// Test implements api.Webhooks. After a successful test, a webhook that is disabled or failing continues
// at once.
func (s *Service) Test(ctx context.Context, actor, name string) (result admin.WebhookTest, err error) {
	h, err := s.syncAndFind(ctx, name)
	if err != nil {
		return result, err
	}
	c, _, err := s.store.loadCursor(h)
	if err != nil {
		return result, err
	}
	view := s.viewMesh()
	node := view.chooseSender(h, c)
	switch node {
	case "":
		return result, oci.ErrUnavailable.Because("%s", describeNoSender(h))
	case s.cfg.ID:
		result = s.sendTestEvent(ctx, h)
	default:
		limited, cancel := context.WithTimeout(ctx, 3*s.cfg.Timing.RequestTimeout)
		defer cancel()
		if err := peer.Call(limited, s.cfg.Peers, peer.Request{Node: node, Path: TestPath + "?name=" + url.QueryEscape(name)}, &result); err != nil {
			return result, oci.ErrUnavailable.Because("%s, which sends for this webhook, did not report a result", view.nameOf(node)).Wrap(err)
		}
	}
	result.Node = view.nameOf(node)
	result.Resumed = result.Delivered && c.Error != ""
	if result.Resumed {
		err = s.store.resume(ctx, actor, name)
	}
	return result, err
}

// TestHandler serves TestPath.
func (s *Service) TestHandler(writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		h, err := s.syncAndFind(r.Context(), r.URL.Query().Get("name"))
		if err != nil {
			writeError(w, err)
			return
		}
		_ = json.NewEncoder(w).Encode(s.sendTestEvent(r.Context(), h)) // fails only if the caller has disconnected
	}
}

func (s *Service) syncAndFind(ctx context.Context, name string) (*hook, error) {
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return nil, err
	}
	return s.store.find(s.cfg.Settings, name)
}

func (s *Service) sendTestEvent(ctx context.Context, h *hook) admin.WebhookTest {
	receiver, err := s.openEndpoint(h)
	if err != nil {
		return admin.WebhookTest{Error: err.Error()}
	}
	defer receiver.close()
	e := event{change: metadata.NameChange{Time: time.Now(), Repository: testRepository}, kind: testEventKind, tag: testTag}
	body, mediaType, err := s.encodeEvents(h, []event{e}, 0)
	if err != nil {
		return admin.WebhookTest{Error: err.Error()}
	}
	o := receiver.post(ctx, body, mediaType)
	return admin.WebhookTest{Delivered: o.failure == "", Status: o.status, Error: o.failure}
}

package api_test

import (
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestAFormChangesOnlyTheTagThatItsPageShowed(t *testing.T) {
	const remove, set, promote = "POST /tags/delete?repo=a", "POST /tags/set?repo=a&ref=OLD", "POST /tags/promote?repo=a&from=b"
	runHandlerCases(t, map[string]handlerCase{
		"delete":                 {request: remove + "&ref=prod&was=NEW", status: 303, tags: "- NEW", shows: []string{"Location:[/images/a?deleted=prod]"}},
		"delete a moved tag":     {request: remove + "&ref=prod&was=OLD", status: 409},
		"delete a digest":        {request: remove + "&ref=NEW&was=NEW", status: 400},
		"create":                 {request: set + "&tag=v1", status: 303, shows: []string{"Location:[/images/a:v1]"}},
		"create an existing tag": {request: set + "&tag=v1&tag=prod", status: 409},
		"set no tag":             {request: set, status: 400},
		"promote":                {request: promote + "&ref=OLD&tag=prod&was=NEW", status: 303, tags: "OLD NEW", shows: []string{"Location:[/images/a:prod]"}},
		"promote to a moved tag": {request: promote + "&ref=OLD&tag=prod&was=OLD", status: 409},
		"promote to no tag":      {request: promote + "&ref=OLD", status: 400, omits: []string{"Confirm["}},
		"promote no image":       {request: promote + "&ref=sha256:1&tag=v1", status: 400},
		"promote with a warning": {
			arrange: func(m *fakeMesh) { m.mirrored = "b" },
			request: promote + "&ref=OLD&tag=v1", status: 200, shows: []string{"The image was promoted", "the upstream is slow", `href="/images/a:v1"`},
		},
	})
}

func TestAFormDoesNotTakeAnUnreadableTagForAChangedOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, nil)
		image := n.pushImage(t, "app", "image", "v1")
		h := servePages(t, n.cfg)
		requireSuccess(t, n.catalog.Close())

		submitForm(h, "/tags/delete?repo=app&ref=v1&was="+image.String(), nil, "").want(t, 503, nil)
	})
}

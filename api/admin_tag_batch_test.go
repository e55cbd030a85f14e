package api_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata"
)

// tagOldAs returns the request that sets each REPO:TAG to the image OLD.
func tagOldAs(names ...string) string {
	var tags []string
	for _, name := range names {
		repo, tag, _ := strings.Cut(name, ":")
		tags = append(tags, fmt.Sprintf(`{"repository":%q,"image":"OLD","tag":%q}`, repo, tag))
	}
	return `POST /flotilla/v1/tags/batch {"tags":[` + strings.Join(tags, ",") + `]}`
}

func TestABatchSetsAllTagsOrNone(t *testing.T) {
	var tooMany []string
	for i := range metadata.MaxTagsAtOnce + 1 {
		tooMany = append(tooMany, fmt.Sprint("a:v", i))
	}
	both := tagOldAs("a:prod", "b:prod")
	unchecked := []string{"Confirm["}
	runHandlerCases(t, map[string]handlerCase{
		"two repositories": {request: both, status: 200, tags: "OLD OLD", shows: []string{`"tag":"prod","digest":"OLD"`}},
		"the most tags":    {rights: "pull, push", request: tagOldAs(tooMany[1:]...), status: 200},
		"too many tags":    {request: tagOldAs(tooMany...), status: 414, omits: unchecked},
		"no tag":           {request: tagOldAs(), status: 414, omits: unchecked},
		"a tag twice":      {request: tagOldAs("a:prod", "short:prod"), status: 400, shows: []string{"a:prod is given twice"}},
		"a malformed tag":  {request: tagOldAs("a:prod", "a:-"), status: 400, omits: unchecked},
		"an unknown image": {request: tagOldAs("a:prod", "c:prod"), status: 404, shows: []string{"c has no image"}},
		"a mirrored tag":   {arrange: func(m *fakeMesh) { m.mirrored = "b" }, request: both, status: 403},
		"a deleted layer":  {arrange: func(m *fakeMesh) { m.prepare("DELETE /v2/b/blobs/LAYER") }, request: both, status: 400, shows: []string{"b lacks the blob LAYER", `"detail":["LAYER"]`}},
		"no account":       {sender: anonymous, request: both, status: 401, shows: []string{"repository:a:pull,push"}, omits: unchecked},
	})
}

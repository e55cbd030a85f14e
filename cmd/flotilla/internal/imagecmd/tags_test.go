package imagecmd

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func TestTagsInChunksAreTheSameJSON(t *testing.T) {
	for _, n := range []int{0, 1, tagsPerJSONChunk + 1} {
		list := admin.TagList{Repository: "app", Tags: []admin.TagInfo{}, More: n == 1}
		for i := range n {
			list.Tags = append(list.Tags, admin.TagInfo{Tag: fmt.Sprint("v", i), Platforms: []string{"linux/amd64"}})
		}

		var got, want strings.Builder
		err := printTagsJSON(&got, list)
		if cli.PrintJSON(&want, list) != nil || err != nil || got.String() != want.String() {
			t.Errorf("%d tags print as %.300s, %v; want %.300s", n, &got, err, &want)
		}
	}
}

func TestTagsLimitWithANodeThatListsOnlyByName(t *testing.T) {
	list := admin.TagList{Repository: "app"}
	for i, tag := range []string{"a", "b", "c"} {
		list.Tags = append(list.Tags, admin.TagInfo{Tag: tag, Set: time.Unix(int64(i), 0)})
	}
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(list) // the command reports a failure
	}))
	defer node.Close()

	var out strings.Builder
	c := TagsCommand()
	c.SetOut(&out)
	c.SetArgs([]string{"app", "--limit", "2", "--json", "--server", node.URL})
	err := c.ExecuteContext(t.Context())

	var got admin.TagList
	if err != nil || json.Unmarshal([]byte(out.String()), &got) != nil {
		t.Fatalf("tags --limit 2 prints %q, %v", &out, err)
	}
	if len(got.Tags) != 2 || got.Tags[0].Tag != "c" || got.Tags[1].Tag != "b" || !got.More {
		t.Errorf("tags --limit 2 prints %s, want c, b and more", &out)
	}
}

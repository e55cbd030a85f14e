package kubeapi

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestOnlyAWholeListIsDecoded(t *testing.T) {
	const whole = `{"kind":"PodList","metadata":{"items":[1]},"items":[{"metadata":{"name":"a"}},{"metadata":{"name":"b"}}]}`
	decode := func(text string) (string, []Pod, error) {
		return decodeList[Pod](json.NewDecoder(strings.NewReader(text)))
	}

	if kind, pods, err := decode(whole); kind != "PodList" || len(pods) != 2 || pods[1].Metadata.Name != "b" || err != nil {
		t.Errorf("the list gives %q, %+v, %v; want the pods a and b", kind, pods, err)
	}
	if _, pods, err := decode(`{"kind":"PodList","items":null}`); len(pods) > 0 || err != nil {
		t.Errorf("a list of null gives %+v, %v; want no pods", pods, err)
	}
	for size := range len(whole) {
		if _, pods, err := decode(whole[:size]); err == nil {
			t.Errorf("the first %d bytes give %+v, want an error", size, pods)
		}
	}
}

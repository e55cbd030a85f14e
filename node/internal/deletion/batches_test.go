package deletion

import (
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// listSteps returns the steps of n images in repo, each of which has size steps.
func listSteps(repo string, n, size int) (steps []step) {
	for i := range n * size {
		steps = append(steps, step{repo: repo, group: 1 + i%n})
	}
	return steps
}

func TestBatchesSplitOnlyAnImageThatFitsNone(t *testing.T) {
	const full = metadata.MaxDeletedAtOnce
	for name, row := range map[string]struct {
		steps     []step
		wantSizes []int
	}{
		"one transaction":     {steps: listSteps("app", full, 1), wantSizes: []int{full}},
		"images that fit":     {steps: listSteps("app", 21*BatchSize/2, 2), wantSizes: slices.Repeat([]int{BatchSize}, 21)},
		"one step too many":   {steps: listSteps("app", 21*3, 167), wantSizes: append(slices.Repeat([]int{2 * 167}, 31), 167)},
		"one that fits none":  {steps: listSteps("app", 1, full+1), wantSizes: append(slices.Repeat([]int{BatchSize}, 20), 1)},
		"of two repositories": {steps: append(listSteps("app", 20, 300), listSteps("web", 20, 300)...), wantSizes: slices.Repeat([]int{300}, 40)},
	} {
		batches := splitIntoBatches(row.steps)

		var sizes []int
		for _, batch := range batches {
			sizes = append(sizes, len(batch))
		}
		if !slices.Equal(sizes, row.wantSizes) {
			t.Errorf("%s: the batches have the sizes %v, want %v", name, sizes, row.wantSizes)
		}
	}
}

func TestStepsShareTheBatchOfTheImageThatTakesThem(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("amd")
		f.push("index", cosignTag("index", ""), "child=amd")
		f.push("shared", "report", cosignTag("index", ".att"))
		request, _, err := f.preview(image("index"))
		f.must(err)

		steps, _, err := New(f, protectNothing).makePlan(f.Context(), request.Targets)

		isApart := func(s step) bool { return s.group == 0 || s.group != steps[0].group }
		if len(steps) != 4 || slices.ContainsFunc(steps, isApart) || err != nil {
			t.Errorf("the plan is %+v, %v; want two tags and two manifests in one group", steps, err)
		}
	})
}

func TestTagOfAKeptAttachmentIsInNoGroup(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image")
		f.push("kept", "report", "subject=image")
		request, _, err := f.preview(admin.DeletionTarget{Tag: "report"}, image("image"))
		f.must(err)

		steps, _, err := New(f, protectNothing).makePlan(f.Context(), request.Targets)

		if len(steps) != 2 || steps[0].group != 0 || err != nil {
			t.Errorf("the plan is %+v, %v; want the tag outside the group of the image", steps, err)
		}
	})
}

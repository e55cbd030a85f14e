package edge

import (
	"errors"
	"testing"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

var errClosedWindow = waitError{reason: sitelist.ReasonWindow}

func TestOnlyARecallOrASwitchToStoredImagesPassesALimit(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		list                              string
		blockedBy                         error
		isRecalled, isExempt, isUnlimited bool
	}{
		"a window":                     {"a:v=1", errClosedWindow, false, true, false},
		"a budget":                     {"a:v=3", waitError{reason: sitelist.ReasonBudget}, false, true, false},
		"another obstacle":             {"a:v=1", errHeld, true, false, false},
		"no obstacle":                  {"a:v=1", nil, false, false, false},
		"no tag switches":              {"a:v=2", errClosedWindow, false, false, false},
		"only a signature switches":    {"a:sig=3", errClosedWindow, false, false, false},
		"a tag of its own digest":      {"a:sig=1", errClosedWindow, false, true, false},
		"a manifest is missing":        {"a:v=1 b:v=absent", errClosedWindow, false, false, false},
		"a blob is missing":            {"a:v=1 b:v=partial", errClosedWindow, false, false, false},
		"a platform is missing":        {"a:v=1 b:v=hollow", errClosedWindow, false, false, false},
		"a recall to a kept image":     {"a:v=1", errClosedWindow, true, true, false},
		"a recall to a damaged image":  {"b:v=partial", errClosedWindow, true, true, true},
		"a recall to an unknown image": {"a:v=3", errClosedWindow, true, true, true},
		"a recall to a new tag":        {"c:v=1", errClosedWindow, true, true, true},
	} {
		p, g := newSiteState("a:v=2,previous=1 b:v=2,previous=partial", row.list).newPass()
		p.blockedBy = row.blockedBy
		g.isRecalled = row.isRecalled
		p.decideExemption(t.Context(), g)
		if isUnlimited := p.isUnlimited(t.Context(), g.entries[0]); g.isExempt != row.isExempt || isUnlimited != row.isUnlimited {
			t.Errorf("%s: exempt: %t, unlimited: %t", name, g.isExempt, isUnlimited)
		}
	}
}

func TestAnExemptCopyTakesOnlyAFewSmallBlobs(t *testing.T) {
	t.Parallel()
	const nearlyAll = maxExemptEntryBytes - 10
	for name, row := range map[string]struct {
		isExempt, ignoresLimits bool
		used, size, wantUsed    int64
		want                    error
	}{
		"the largest blob":  {true, false, 0, maxExemptBlobBytes, maxExemptBlobBytes, nil},
		"a larger one":      {true, false, 0, maxExemptBlobBytes + 1, 0, errClosedWindow},
		"the last bytes":    {true, false, nearlyAll, 10, maxExemptEntryBytes, nil},
		"one byte too many": {true, false, nearlyAll, 11, nearlyAll, errClosedWindow},
		"a recall":          {true, true, 0, 1 << 30, 0, nil},
		"an ordinary copy":  {false, false, 0, 1 << 30, 0, nil},
	} {
		e := &entry{group: &group{isExempt: row.isExempt}}
		c := &entryCopy{pass: &pass{source: source{blockedBy: errClosedWindow}}, entry: e, exemptBytes: row.used, ignoresLimits: row.ignoresLimits}
		isDeferred := c.deferIfLarge(oci.Descriptor{Size: row.size})
		if isDeferred != (row.want != nil) || !errors.Is(e.deferredBy, row.want) || c.exemptBytes != row.wantUsed {
			t.Errorf("%s: deferred: %t (%v), with %d bytes used", name, isDeferred, e.deferredBy, c.exemptBytes)
		}
	}
}

func TestOnlyAnImageThatWasCompleteSwitchesAheadOfItsAttachments(t *testing.T) {
	runStateRows(t, map[string]stateRow{
		"the previous image": {"a:v=2,previous=1", "a:v=1", "small"},
		"another image":      {"a:v=2,previous=1", "a:v=3", "waits"},
	}, func(s *siteState) (tags []string) {
		p, g := s.newPass()
		e := g.entries[0]
		e.deferredBy = errClosedWindow
		e.attachments = parseEntries("a:large=partial a:small=4")
		if errors.Is(p.omitDeferred(t.Context(), e), errClosedWindow) {
			return []string{"waits"}
		}
		for _, image := range e.attachments {
			tags = append(tags, image.Tag)
		}
		return tags
	})
}

package fleet

import (
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// reportCase is a site that has been sent some lists, and its last report. The list a has the image A under app:v, as
// has a2. The list b has B, and the node does not know the list x.
type reportCase struct {
	sent              string // the last is the current list
	current, complete string
	change            func(*siteView)
	want              bool
}

func (c reportCase) newView() siteView {
	v := newRunningView("shop", sitelist.Runs{})
	v.site.lists = &listHistory{}
	for hash, d := range map[string]digest.Digest{"a": "A", "a2": "A", "b": "B"} {
		images := []sitelist.Image{{Repo: "app", Tag: "v", Digest: d, Group: hash}}
		v.site.lists.recent = append(v.site.lists.recent, siteList{hash: hash, content: &content{images: images}})
	}
	v.known.Report.Current = c.current
	v.known.Report.Complete = c.complete

	// The report has arrived just after its list first left.
	for hash := range strings.FieldsSeq(c.sent) {
		v.sent = v.sent.withList(hash)
		v.list = v.site.lists.find(hash)
		if hash == v.known.reportedList() && v.known.SentCount == 0 {
			v.known.SentCount = v.sent.Count
		}
	}
	if c.change != nil {
		c.change(&v)
	}
	return v
}

func markCloned(v *siteView)   { v.known.Cloned = v.at }
func markItemized(v *siteView) { v.known.IsItemized = true }

// stillServing returns the change to an itemized report in which app:v names the image d.
func stillServing(d digest.Digest) func(*siteView) {
	return func(v *siteView) {
		v.known.IsItemized = true
		v.known.Report.Incomplete = []sitelist.IncompleteImage{{Repo: "app", Tag: "v", Served: d}}
		v.known.Report.IncompleteCount = 1
	}
}

func TestOnlyACompleteReportOnTheCurrentListIsUpToDate(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]reportCase{
		"complete":                {sent: "a", current: "a", complete: "a", want: true},
		"still copying":           {sent: "b a", current: "a", complete: "b"},
		"a tag is lost":           {sent: "a", current: "a", complete: "a", change: stillServing("")},
		"it has another list":     {sent: "a b", current: "b", complete: "a", change: func(v *siteView) { v.list = v.site.lists.find("a") }},
		"a list has left between": {sent: "a b a", current: "a", complete: "a"},
		"another machine":         {sent: "a", current: "a", complete: "a", change: markCloned},
		"no list and no report":   {},
	} {
		if got := row.newView().isUpToDate(); got != row.want {
			t.Errorf("%s: the site is up to date: %t, want %t", name, got, row.want)
		}
	}
}

func TestWhichReportProvesThatASiteServesAnEntry(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]reportCase{
		"up to date":                     {sent: "a", current: "a", complete: "a", want: true},
		"up to date on a forgotten list": {sent: "a", current: "a", complete: "a", change: func(v *siteView) { v.site.lists = &listHistory{} }, want: true},
		"an earlier list had it":         {sent: "a2 a", current: "a2", complete: "a2", want: true},
		"it had another image":           {sent: "b a", current: "b", complete: "b", change: markItemized},
		"another has left between":       {sent: "a2 b a", current: "a2", complete: "a2"},
		"an unknown one has":             {sent: "a2 x a", current: "a2", complete: "a2"},
		"another machine":                {sent: "a2 a", current: "a2", complete: "a2", change: markCloned},
		"only other tags are missing":    {sent: "b a", current: "a", complete: "b", change: markItemized, want: true},
		"some tags are missing":          {sent: "b a", current: "a", complete: "b"},
		"no list was complete":           {sent: "a", current: "a"},
		"this tag is missing":            {sent: "b a", current: "a", complete: "b", change: stillServing("B")},
	} {
		v := row.newView()
		if got := v.serves(v.list.content.images[0]); got != row.want {
			t.Errorf("%s: the site serves its entry: %t, want %t", name, got, row.want)
		}
	}
}

func TestASiteMayServeAnImageUntilAReportShowsItGone(t *testing.T) {
	t.Parallel()
	paused := func(v *siteView) {
		stillServing("A")(v)
		v.known.Report.Paused = true
	}
	unenrolled := func(v *siteView) {
		v.site.SecretHash = ""
		markCloned(v)
	}
	for name, row := range map[string]reportCase{
		"no list had it":           {sent: "a", current: "a", complete: "a"},
		"it is gone":               {sent: "b a", current: "a", complete: "a"},
		"its list has left since":  {sent: "a b", current: "a", complete: "a", change: markItemized, want: true},
		"it is being copied":       {sent: "a b", current: "b", complete: "a", change: stillServing("A"), want: true},
		"at a paused site":         {sent: "a b", current: "b", complete: "a", change: paused},
		"a later list than paused": {sent: "a b", current: "a", complete: "a", change: paused, want: true},
		"its successor is unsure":  {sent: "b a", current: "a", complete: "b", want: true},
		"its successor is served":  {sent: "b a", current: "a", complete: "b", change: markItemized},
		"an unknown list":          {sent: "a x", current: "a", complete: "a", want: true},
		"no link and no bundle":    {change: unenrolled},
	} {
		image := imageSearch{repo: "app", digest: "B", found: map[*content][]sitelist.Image{}}
		if got := row.newView().mayServe(image); got != row.want {
			t.Errorf("%s: the site may serve the image: %t, want %t", name, got, row.want)
		}
	}
}

func TestWhyTheUseOfASiteIsUnknown(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		change func(*siteView)
		want   string // a part of the explanation
	}{
		"it is known":        {change: func(*siteView) {}},
		"no report":          {change: func(v *siteView) { v.known.Reported = time.Time{} }, want: "not reported"},
		"another machine":    {change: markCloned, want: "another machine"},
		"offline":            {change: func(v *siteView) { v.isOnline = false }, want: "offline"},
		"an older site":      {change: func(v *siteView) { v.known.Report.Use.Hash = "" }, want: "upgrade"},
		"only its hash":      {change: func(v *siteView) { v.isUseKnown = false }, want: "not received"},
		"one image too many": {change: func(v *siteView) { v.known.Report.Use.Omitted = 1 }, want: "1"},
		"an inventory": {change: func(v *siteView) {
			v.isOnline = false
			v.site.SecretHash = ""
			v.known.Inventory.Created = v.at
		}},
	} {
		v := newRunningView("shop", sitelist.Runs{})
		v.known.Report.Use = sitelist.Use{}.Limit(0)
		row.change(&v)

		if got := v.explainUnknownUse(); !strings.Contains(got, row.want) || (got == "") != (row.want == "") {
			t.Errorf("%s: the explanation is %q, want %q", name, got, row.want)
		}
	}
}

func TestOnlyTheMachineAtASiteConfirmsBlocks(t *testing.T) {
	t.Parallel()
	ranks := blockRanks{"first": 1, "second": 2}
	v := newRunningView("shop", sitelist.Runs{})
	v.known.Report.Blocks = []string{"second", "first", "lifted"}
	if got := ranks.countConfirmed(v); got != 2 {
		t.Errorf("the report confirms %d blocks, want 2", got)
	}

	markCloned(&v)
	if got := ranks.countConfirmed(v); got != 0 {
		t.Errorf("beside another machine, the report confirms %d blocks, want none", got)
	}
}

func TestAReportSupersedesOnlyThoseThatAreNoNewer(t *testing.T) {
	t.Parallel()
	earlier, later := time.Unix(1, 0), time.Unix(2, 0)
	for _, row := range []struct {
		own, other time.Time
		want       bool
	}{
		{own: later, other: earlier, want: true},
		{own: later, other: later, want: true},
		{own: earlier, other: later},
		{},
	} {
		own := observation{Reported: row.own}
		if got := own.supersedes(&observation{Reported: row.other}); got != row.want {
			t.Errorf("a report from %v supersedes one from %v: %t, want %t", row.own, row.other, got, row.want)
		}
	}
}

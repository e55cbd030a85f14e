package node

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// TestNotesOfPages: what needs an operator comes first, and only that is in the title.
func TestNotesOfPages(t *testing.T) {
	up := func(name string) admin.MemberStatus {
		return admin.MemberStatus{Name: name, Role: "voter", State: "up"}
	}
	down := func(name, role string) admin.MemberStatus {
		return admin.MemberStatus{Name: name, Role: role, State: "down", LastUp: time.Date(2026, 3, 4, 9, 12, 0, 0, time.UTC)}
	}
	for _, c := range []struct {
		name    string
		members []admin.MemberStatus
		copies  admin.CopiesStatus
		worst   string
		texts   []string
	}{
		{name: "healthy", members: []admin.MemberStatus{up("a"), up("b"), up("c")}},
		{
			name: "one voter more than needed", members: []admin.MemberStatus{up("a"), up("b"), down("c", "voter")}, worst: "c is unreachable",
			texts: []string{"c is unreachable since 4 March 09:12 UTC: read-only if one more voter fails"},
		},
		{
			name: "no voter is down", members: []admin.MemberStatus{up("a"), up("b"), up("c"), down("d", "replica")}, copies: admin.CopiesStatus{Blobs: 9, Short: 2, Recent: true, Lost: 1},
			worst: "1 blob is lost",
			texts: []string{"1 blob is lost: no member has it; push its images again", "d is unreachable since 4 March 09:12 UTC", "2 blobs are under-replicated"},
		},
		{
			name: "two are down", members: []admin.MemberStatus{up("a"), down("b", "voter"), down("c", "voter")}, worst: "2 nodes are unreachable",
			texts: []string{"2 nodes are unreachable: only 1 voter is up"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := admin.Status{Members: c.members, Copies: c.copies, Votes: health.SummarizeVoters(c.members)}
			m := web.Mesh{Notes: webWarnings(statusReport{Status: s, warnings: memberAndReplicationWarnings(s, repairBacklog{})})}
			var texts []string
			for _, one := range m.Notes {
				texts = append(texts, one.Text)
				if one.Wrong != "" && one.More == (web.More{}) {
					t.Errorf("nothing shows more of %q", one.Text)
				}
			}
			if m.Worst() != c.worst || !slices.Equal(texts, c.texts) {
				t.Errorf("got %q and %q, want %q and %q", m.Worst(), texts, c.worst, c.texts)
			}
		})
	}
	members := []admin.MemberStatus{up("the")}
	for line, want := range map[string]string{"the: disk": "the: disk", "pushes stop": "Pushes stop", "": ""} {
		if got := capitalizeUnlessName(line, members); got != want {
			t.Errorf("%q became %q", line, got)
		}
	}
}

func TestOverviewLeadsWithTheWorstProblem(t *testing.T) {
	t.Parallel()
	healthy := admin.Status{Health: "ok"}
	report := statusReport{Status: healthy}
	for _, code := range []health.Code{health.BlobsShort, health.Quotas, health.MembersDown, health.BlobsLost} {
		worse := health.New(code, "text")
		report.warnings = append(report.warnings, worse)
		if got := toWebMesh(report).Worst(); got != worse.Problem {
			t.Errorf("with %s, the headline has %q", code, got)
		}
	}
	for _, kind := range health.Kinds {
		headline := toWebMesh(statusReport{Status: healthy, warnings: []health.Warning{health.New(kind.Code, "text")}}).Worst()
		if (headline == "") != (kind.Severity == admin.SeverityInfo) {
			t.Errorf("%s has the severity %s, and the headline %q", kind.Code, kind.Severity, headline)
		}
	}
}

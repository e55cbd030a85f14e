package logbook

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// testCentre is an Archive on a real catalog, with a clock that the test moves.
type testCentre struct {
	*metadata.Catalog
	t       *testing.T
	archive *Archive
	now     time.Time
	sites   []Site

	writes, writtenBytes, largestWrite int
}

func newTestCentre(t *testing.T, changes ...func(*catalogtest.Mesh)) *testCentre {
	c := &testCentre{Catalog: catalogtest.Found(t, changes...), t: t, now: toTime(start), sites: []Site{{Name: "ship-1", HasLink: true}}}
	c.restart()
	return c
}

func (c *testCentre) restart() {
	selectSites := func(selector admin.SiteSelector) ([]Site, error) {
		return slices.DeleteFunc(slices.Clone(c.sites), func(s Site) bool { return !oci.MatchTag(selector.Site, s.Name) }), nil
	}
	now := func() time.Time { return c.now }
	c.archive = NewArchive(Config{Catalog: c, SelectSites: selectSites, Log: slog.New(slog.DiscardHandler), Now: now})
}

func (c *testCentre) LogTime() time.Time { return c.now }

func (c *testCentre) ChangeSites(ctx context.Context, actor string, changes ...metadata.SiteChange) (bool, error) {
	size := 0
	for _, change := range changes {
		size += len(change.Value)
	}
	c.writes++
	c.writtenBytes += size
	c.largestWrite = max(c.largestWrite, size)
	return c.Catalog.ChangeSites(ctx, actor, changes...)
}

func (c *testCentre) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *testCentre) locate(image int, at time.Time) admin.SiteAtTime {
	c.t.Helper()
	query := admin.ImageAtTimeQuery{Repository: "app", Reference: "sha256:" + nameImage(image), Time: at}
	query.Site = "ship-1"
	found, err := c.archive.LocateImageAt(c.t.Context(), query)
	c.must(err)
	return found.Sites[0]
}

func TestArchiveTakesEntriesOnceADayAndInBatches(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		c := newTestCentre(t)
		c.now = toTime(start + 450*secondsPerDay)
		full := newBusyBook().Fold().Encode()
		for i := range 30 {
			c.must(c.archive.QueueEntries(fmt.Sprint("ship-", i), full))
		}
		if err := c.archive.QueueEntries("ship-1", full); !errors.Is(err, oci.ErrTooManyRequests) {
			t.Errorf("entries that were not asked for get %v", err)
		}
		if err := c.archive.QueueEntries("ship-99", full[:len(full)-1]); !errors.Is(err, oci.ErrUnsupported) {
			t.Errorf("entries that are cut off get %v", err)
		}
		c.archive.Flush(t.Context())
		if c.writes > 8 || c.largestWrite > maxBatchBytes+MaxSize+maxRecentSize {
			t.Errorf("30 books took %d log entries of up to %d bytes", c.writes, c.largestWrite)
		}
		if listed, err := c.SiteRecords(nil); len(listed) > 0 || err != nil {
			t.Errorf("a node that starts reads %d books into memory: %v", len(listed), err)
		}

		c.restart()
		stored := newBusyBook().Mark()
		if _, isWanted := c.archive.WantsEntries("ship-1", "1-2"); isWanted {
			t.Error("a restarted node asks again on the same day")
		}
		c.now = c.now.Add(defaultInterval)
		if after, isWanted := c.archive.WantsEntries("ship-1", "1-2"); !isWanted || after != stored {
			t.Errorf("on the next day, the centre asks %v for the entries after %q, want after %q", isWanted, after, stored)
		}
		for _, last := range []string{"", stored} {
			if _, isWanted := c.archive.WantsEntries("ship-1", last); isWanted {
				t.Errorf("the centre asks a site whose last entry is %q", last)
			}
		}

		c.writtenBytes = 0
		future := Interval{c.now.Unix() - hour, c.now.Unix() + hour}
		c.must(c.archive.QueueEntries("ship-1", newWatchedBook(future, Fact{"app", "stable", nameImage(1), Present}).Encode()))
		c.archive.Flush(t.Context())
		if c.writtenBytes > 200 {
			t.Errorf("the entries of one day have rewritten %d bytes", c.writtenBytes)
		}
		if past, later := c.locate(1, c.now).Served, c.locate(1, c.now.Add(time.Minute)).Served; past != "yes" || later != "unknown" {
			t.Errorf("the present is %q and the future %q, want yes and unknown", past, later)
		}
	})
}

func TestArchiveWaitsForAllMembers(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		c := newTestCentre(t, func(m *catalogtest.Mesh) { m.Self.Level = metadata.LevelWaiting - 1 })
		entries := newWatchedBook(Interval{start - hour, start}).Encode()

		_, isWanted := c.archive.WantsEntries("ship-1", "1-2")
		isStored, err := c.archive.StoreEntries(t.Context(), "ship-1", entries)
		if isWanted || isStored || err != nil || c.archive.QueueEntries("ship-1", entries) == nil {
			t.Errorf("below its level, the centre asks: %v, and stores: %v, %v", isWanted, isStored, err)
		}
		if got := c.locate(1, c.now).Condition; got != admin.LogbookUpgrading {
			t.Errorf("the condition is %q", got)
		}
	})
}

func TestBookOfARemovedSiteStaysUntilItExpires(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		c := newTestCentre(t)
		c.now = toTime(start + 450*secondsPerDay)
		for _, site := range []string{"ship-1", "ship-10"} {
			_, err := c.archive.StoreEntries(t.Context(), site, newBusyBook().Fold().Encode())
			c.must(err)
		}
		c.sites = []Site{{Name: "ship-10"}}

		c.now = c.now.AddDate(0, 0, KeptDays)
		c.archive.Expire(t.Context())
		if log, err := c.archive.ReadLog(t.Context(), "ship-1"); log.Condition != admin.LogbookRemoved || len(log.Days) != KeptDays {
			t.Errorf("on its last day, the book is %q with %d days: %v", log.Condition, len(log.Days), err)
		}

		c.now = c.now.Add(time.Second)
		c.archive.Expire(t.Context())
		keys, err := c.SiteRecordKeys(metadata.UnlistedSitePrefix)
		if want := []string{olderPrefix + "ship-10", recentPrefix + "ship-10"}; !slices.Equal(keys, want) {
			t.Errorf("the records are %v, want %v: %v", keys, want, err)
		}
	})
}

func TestQueriesReturnEachSiteOnceInPages(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		c := newTestCentre(t)
		for i := range sitesPerPage {
			c.sites = append(c.sites, Site{Name: fmt.Sprint("shop-", i), KeepsNoLogbook: true})
		}
		query := admin.UsageQuery{SiteSelector: admin.SiteSelector{Site: "*"}}
		first, err := c.archive.SumUsage(t.Context(), query)
		c.must(err)
		query.After = first.Next
		second, err := c.archive.SumUsage(t.Context(), query)
		c.must(err)

		if len(first.Sites) != sitesPerPage || len(second.Sites) != 1 || second.Next != "" {
			t.Fatalf("the pages have %d and %d sites", len(first.Sites), len(second.Sites))
		}
		if s := second.Sites[0]; s.Condition != admin.LogbookUnsupported || s.Metered != nil || s.UnknownDays != c.now.Day() {
			t.Errorf("a site without a logbook has %+v", s)
		}
	})
}

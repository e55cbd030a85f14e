package fleet

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxSentLists    = 16   // that are stored for each site
	maxSentPerEntry = 4000 // each record has less than 1 KiB, so that an entry stays below 4 MiB
	dispatchTimeout = 30 * time.Second
)

// sentLists is the stored record of the lists that have left the centre for one site, in answers and in bundles.
// A list is entered before it leaves, so that no crash makes an outdated report count again. The record lacks
// the lists that a mesh sent below feature level 8.
type sentLists struct {
	Hashes []string `json:"hashes"` // the last maxSentLists, oldest first
	Count  int      `json:"count"`  // of all that were ever entered
	// Centre is the centreID at the last entry. After a restore it differs, and the sites hold without a branch.
	Centre string `json:"centre,omitempty"`
	// Branches has the runs that found the site with a forgotten list. The last names the site's branch.
	Branches []string `json:"branches,omitempty"`

	revision uint64
}

// endsWithOther reports whether the list that left last is known, and differs from hash.
func (s sentLists) endsWithOther(hash string) bool {
	return len(s.Hashes) > 0 && s.Hashes[len(s.Hashes)-1] != hash
}

// withList returns the record after the list hash has left.
func (s sentLists) withList(hash string) sentLists {
	if hash != "" && (len(s.Hashes) == 0 || s.endsWithOther(hash)) {
		s.Hashes, s.Count = slices.Concat(s.Hashes[max(0, len(s.Hashes)+1-maxSentLists):], []string{hash}), s.Count+1
	}
	return s
}

// listSince returns the list hash, which a report has named when Count was countThen, and all that left after it.
// A hash returns with each rollback, so only the count tells which time the report means. If the record does not
// reach back that far, the result has "" for the unknown lists.
func (s sentLists) listSince(hash string, countThen int) []string {
	if len(s.Hashes) == 0 && countThen >= 0 {
		return []string{hash}
	}
	next := len(s.Hashes) - max(0, s.Count-countThen)
	for i := next - 1; i >= 0; i-- {
		if s.Hashes[i] == hash {
			return s.Hashes[i:]
		}
	}
	switch isWhole := s.Count == len(s.Hashes); {
	case hash == "" && isWhole: // the site had no list
		return s.Hashes
	case next >= 0 && next < len(s.Hashes) && s.Hashes[next] == hash: // the report has overtaken the log entry
		return s.Hashes[next:]
	}
	return slices.Concat([]string{hash, ""}, s.Hashes)
}

// outdates reports whether another list has left since the one that the last report is about.
func (s sentLists) outdates(known *observation) bool {
	return len(s.listSince(known.reportedList(), known.SentCount)) > 1
}

// dispatch is a list that waits to be entered.
type dispatch struct {
	site, hash string     // both empty for a list of patterns
	index      uint64     // of the evaluation; the lineage must reach it, since the hash omits the directives
	have       string     // the list that the site has named in its poll, or ""
	done       chan error // has room for the result

	// recordSent sets these fields.
	centre, run string
	reported    string // the list in the site's summary, if it is too old for sentLists
}

// applyTo returns the site's record with the dispatch in it.
func (d dispatch) applyTo(sent sentLists) sentLists {
	needsBranch := d.needsBranch(sent)
	if needsBranch {
		sent.Branches = slices.Concat(sent.Branches[max(0, len(sent.Branches)+1-maxBranches):], []string{d.run})
	}
	if needsBranch || (sent.Centre != d.centre && !slices.Contains(sent.Hashes, d.have)) {
		sent = sent.withList(d.have)
	}
	sent.Centre = d.centre
	return sent.withList(d.hash)
}

func (c *Centre) findSent(name string) (sent sentLists, err error) {
	err = c.directory.read(func(r *records) { sent = r.sent[name] })
	return sent, err
}

// recordSent returns once the list may leave. Only a changed list and the first of an evaluation cause a write,
// however often the site asks. The caller has caught up with the leader.
func (c *Centre) recordSent(ctx context.Context, d dispatch) (err error) {
	d.run = c.runID
	if d.centre, err = c.centreID(); err != nil {
		return err
	}
	var isRecorded bool
	err = c.directory.read(func(r *records) {
		if s := r.sites[d.site]; s != nil && r.sent[d.site].Count-r.summaryOf(s).SentCount >= maxSentLists {
			d.reported = r.findSummary(s).reportedList()
		}
		isRecorded = d.applyTo(r.sent[d.site]).Count == r.sent[d.site].Count && r.findRunIndex(d.run) >= max(1, d.index)
	})
	if err != nil || isRecorded {
		return err
	}
	d.done = make(chan error, 1)
	for queue := c.dispatches; ; queue = nil {
		select {
		case queue <- d:
		case err := <-d.done:
			return err
		case <-c.stopping:
			return errStopping
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// runDispatches stores the dispatches. Those that arrive while an entry is committed share the next one.
func (c *Centre) runDispatches(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case first := <-c.dispatches:
			batch := []dispatch{first}
			for len(batch) < maxSentPerEntry && len(c.dispatches) > 0 {
				batch = append(batch, <-c.dispatches)
			}
			err := c.storeDispatches(ctx, batch)
			for _, d := range batch {
				d.done <- err
			}
		}
	}
}

func (c *Centre) storeDispatches(ctx context.Context, batch []dispatch) error {
	ctx, cancel := context.WithTimeout(metadata.WithAutomatic(ctx), dispatchTimeout)
	defer cancel()
	_, err := c.updateSiteRecords(ctx, "", func(r *records) (changes []metadata.SiteChange, _ error) {
		staged := map[string]sentLists{}
		for _, d := range batch {
			sent, isStaged := staged[d.site]
			if !isStaged {
				sent = r.sent[d.site]
			}
			staged[d.site] = d.applyTo(sent)
		}
		for name, sent := range staged {
			if sent.Count == r.sent[name].Count {
				continue
			}
			change := putRecord(sentPrefix+name, sent, sent.revision)
			change.Requires = sitePrefix + name
			changes = append(changes, change)
		}
		return append(changes, r.stageRun(c.runID)...), nil
	})
	return err
}

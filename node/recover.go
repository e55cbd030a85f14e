package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// Recovery says how a stopped node continues after the mesh has permanently lost its quorum.
type Recovery struct {
	Data string // data folder of this node
	// Voters names the members that stay, in the same order at each of them. The metadata
	// of the first is that of the mesh from then on.
	Voters []string
	Yes    bool // do it; else only report
	Log    *slog.Logger
}

// Recovered is what a node's folder holds, and what was done, or would be done.
type Recovered struct {
	Name         string         // of this node
	Mesh         string         // UUID
	Epoch        metadata.Epoch // the one that this node is of now
	Index, Term  uint64         // of the last entry that its log held
	Written      time.Time      // when the last command was written
	First        bool           // the mesh continues with its metadata; else that is set aside
	Aside        string         // where the metadata is then
	Kept, Buried []string       // names of members
}

// Recover begins a new epoch of the mesh without the members that are not named, or moves
// this node into it. All named nodes must be stopped. It can be repeated after an
// interruption.
func Recover(r Recovery) (Recovered, error) {
	if _, err := os.Stat(r.Data); err != nil {
		return Recovered{}, fmt.Errorf("data folder: %w", err)
	}
	f, err := openFolder(r.Data)
	if err != nil {
		return Recovered{}, err
	}
	defer f.close()
	known := f.known()
	cfg := metadata.RecoverConfig{Dir: f.path(catalogFolder), ID: known.ID, DryRun: true, Log: r.Log}
	seen, aside, err := lookFirst(cfg, known)
	if err != nil {
		return Recovered{}, err
	}
	name, keep, err := r.choose(seen, cfg.ID)
	if err != nil {
		return Recovered{}, err
	}
	epoch := cmp.Or(known.Epoch, known.After)
	out := Recovered{
		Name: name, Mesh: seen.Cluster.ID, Epoch: epoch, First: name == r.Voters[0], Aside: aside,
		Index: seen.Index, Term: seen.Term, Written: seen.LogTime,
	}
	for _, m := range append(seen.Kept, seen.Buried...) {
		if slices.Contains(keep, m.ID) {
			out.Kept = append(out.Kept, m.Name)
		} else {
			out.Buried = append(out.Buried, m.Name)
		}
	}
	slices.Sort(out.Kept)
	slices.Sort(out.Buried)
	switch {
	case out.First && aside != "":
		return out, fmt.Errorf("the metadata of this node was set aside: to continue with it, move %s back to %s", aside, f.path(catalogFolder))
	case out.First && !r.Yes:
		cfg.Verify = true
		_, err := metadata.Recover(cfg)
		return out, err
	case !r.Yes, aside != "":
		return out, nil
	case out.First:
		// The folder names the new epoch last: a node that was interrupted
		// does not start, and finds out here how far it came.
		mesh := seen.Cluster
		if seen.Unfinished || mesh.Epoch == epoch {
			cfg.DryRun, cfg.Keep = false, keep
			if seen, err = metadata.Recover(cfg); err != nil {
				return out, err
			}
			mesh = seen.Cluster
		}
		out.Epoch = mesh.Epoch
		return out, f.enter(mesh, false)
	}
	if err := f.giveUp(seen.Cluster); err != nil {
		return out, err
	}
	out.Aside, err = metadata.SetAside(cfg.Dir)
	return out, err
}

// lookFirst returns what a recovery would begin with. For a node whose metadata was set aside
// before, that is the one set aside.
func lookFirst(cfg metadata.RecoverConfig, known record) (seen metadata.Recovered, aside string, err error) {
	seen, err = metadata.Recover(cfg)
	if err == nil || known.Returning == "" {
		return seen, "", err
	}
	if aside = metadata.Aside(cfg.Dir); aside == "" {
		return seen, "", err
	}
	cfg.Dir = aside
	seen, err = metadata.Recover(cfg)
	return seen, aside, err
}

// choose returns this node's name and the UUIDs of all that stay.
func (r Recovery) choose(seen metadata.Recovered, id string) (name string, keep []string, err error) {
	if len(r.Voters) == 0 {
		return "", nil, errors.New("name the members that stay")
	}
	ids := map[string]string{} // by name
	for _, m := range append(seen.Kept, seen.Buried...) {
		ids[m.Name] = m.ID
		if m.ID == id {
			name = m.Name
		}
	}
	for _, v := range r.Voters {
		if ids[v] == "" {
			return "", nil, fmt.Errorf("the mesh, as this node knew it, had no member called %s", v)
		}
		keep = append(keep, ids[v])
	}
	if !slices.Contains(keep, id) {
		return "", nil, fmt.Errorf("this node, %s, is not among those that stay: to join again as a new node, start it with an empty data folder", name)
	}
	return name, keep, nil
}

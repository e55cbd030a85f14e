package diagnostics

import (
	"archive/tar"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

// PeerPath is the peer route at which a node serves its files.
const PeerPath = "/diagnostics"

const (
	// maxConcurrentNodes bounds the memory for responses that have not been written yet.
	maxConcurrentNodes = 8
	// nodeTimeout is how long a node may take for its files and their transfer, in addition to the CPU profile.
	nodeTimeout = 3 * sourceTimeout
)

// Member identifies a node.
type Member struct{ ID, Name string }

// Config connects a Collector to its node. All fields are required.
type Config struct {
	Self        Member
	ListMembers func() []Member // lacks Self until the node has joined
	Client      *http.Client    // for requests to members
	NodeSources []Source        // files of every node, in addition to its profiles
	MeshSources []Source        // files that are the same on all nodes
}

// Collector writes archives, and serves this node's part of the archives of other nodes.
type Collector struct {
	cfg     Config
	writing sync.Mutex // held while an archive is written
}

// New returns a collector. It does nothing in the background.
func New(cfg Config) *Collector { return &Collector{cfg: cfg} }

// nodeFiles is the answer of one member.
type nodeFiles struct {
	Member
	files []file
	err   error
}

// WriteArchive writes a tar archive with a folder for each node, and admin.DiagnosticsSummaryFile at its end. It
// needs no leader. The summary names the nodes and files that are missing.
func (c *Collector) WriteArchive(ctx context.Context, w io.Writer, cpuProfile time.Duration) error {
	if !c.writing.TryLock() {
		return oci.ErrTooManyRequests.Because("this node is collecting diagnostics already; try again when that has finished")
	}
	defer c.writing.Unlock()
	members := append(slices.DeleteFunc(c.cfg.ListMembers(), func(m Member) bool { return m.ID == c.cfg.Self.ID }), c.cfg.Self)
	var fetching sync.WaitGroup
	defer fetching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan nodeFiles, len(members))
	slots := make(chan struct{}, maxConcurrentNodes)
	for _, m := range members {
		fetching.Go(func() {
			select {
			case slots <- struct{}{}: // released when the answer has been written
				answers <- c.fetchFiles(ctx, m, cpuProfile)
			case <-ctx.Done():
			}
		})
	}
	a := archive{tar: tar.NewWriter(w), summary: admin.DiagnosticsSummary{Created: time.Now().UTC().Truncate(time.Second)}}
	for done := range members {
		progress.BeginWait(ctx, "collecting diagnostics from the nodes", nodeTimeout+cpuProfile)
		progress.Set(ctx, int64(done), int64(len(members)))
		select {
		case answer := <-answers:
			if err := a.addNode(answer); err != nil {
				return err
			}
			<-slots
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	if err := a.addFiles(c.cfg.Self.Name, "", readSources(ctx, c.cfg.MeshSources)); err != nil {
		return err
	}
	return a.finish()
}

func (c *Collector) fetchFiles(ctx context.Context, m Member, cpuProfile time.Duration) nodeFiles {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout+cpuProfile)
	defer cancel()
	answer := nodeFiles{Member: m}
	if m.ID == c.cfg.Self.ID {
		answer.files = c.collectFiles(ctx, cpuProfile)
		return answer
	}
	req := peer.Request{Node: m.ID, Path: PeerPath, JSON: filesRequest{cpuProfile}, MaxResponse: maxNodeSize, Idempotent: true}
	if err := peer.Call(ctx, c.cfg.Client, req, &answer.files); err != nil {
		answer.err = fmt.Errorf("it does not answer: %w", err)
	}
	return answer
}

// archive is a tar archive that is being written.
type archive struct {
	tar     *tar.Writer
	summary admin.DiagnosticsSummary
}

// plainName matches a name that cannot leave its folder when the archive is extracted.
var plainName = regexp.MustCompile(`^\w[\w.-]{0,127}$`)

func (a *archive) addNode(answer nodeFiles) error {
	name := answer.Name
	if !plainName.MatchString(name) || slices.Contains(a.summary.Nodes, name) { // a new node may have the name of a dead member
		name = answer.ID
	}
	if answer.err != nil {
		a.addGap(name, "", answer.err)
		return nil
	}
	a.summary.Nodes = append(a.summary.Nodes, name)
	return a.addFiles(name, "nodes/"+name+"/", answer.files)
}

func (a *archive) addFiles(node, folder string, files []file) error {
	for _, f := range files {
		content, err := f.unpack()
		if !plainName.MatchString(f.Name) {
			err = errors.New("its name is invalid")
		}
		if err != nil {
			a.addGap(node, f.Name, err)
		} else if err := a.addEntry(folder+f.Name, content); err != nil {
			return err
		}
	}
	return nil
}

func (a *archive) addGap(node, file string, why error) {
	a.summary.Missing = append(a.summary.Missing, admin.DiagnosticsGap{Node: node, File: file, Reason: why.Error()})
}

func (a *archive) addEntry(name string, content []byte) error {
	if err := a.tar.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(content)), ModTime: a.summary.Created}); err != nil {
		return err
	}
	_, err := a.tar.Write(content)
	return err
}

func (a *archive) finish() error {
	slices.Sort(a.summary.Nodes)
	slices.SortStableFunc(a.summary.Missing, func(x, y admin.DiagnosticsGap) int { return cmp.Compare(x.Node, y.Node) })
	summary, err := json.MarshalIndent(a.summary, "", "  ")
	if err != nil {
		return err
	}
	if err := a.addEntry(admin.DiagnosticsSummaryFile, append(summary, '\n')); err != nil {
		return err
	}
	return a.tar.Close()
}

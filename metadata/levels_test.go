package metadata

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// newClosedCatalog returns the node 0 of members with these levels. A write that passes its checks fails with errClosed.
func newClosedCatalog(t *testing.T, levels ...uint32) *Catalog {
	t.Helper()
	s, err := state.Open(state.Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) }})
	must(t, err)
	t.Cleanup(func() { s.Close() })

	founding := &Cluster{ID: "mesh", Epoch: 1, Replicas: 1}
	var entries []state.Entry
	for i, level := range levels {
		member := Member{ID: fmt.Sprint(i), Name: fmt.Sprintf("node-%02d", len(levels)-i), Key: make([]byte, 32), Level: level}
		cmd := newMemberCommand(member, founding)
		cmd.Version = 1
		data, err := proto.Marshal(cmd)
		must(t, err)
		entries = append(entries, state.Entry{Index: uint64(i + 1), Term: 1, Data: data})
		founding = nil
	}
	for _, result := range s.ApplyBatch(entries) {
		if result.Err != nil {
			t.Fatal(result.Err)
		}
	}

	c := &Catalog{cfg: Config{ID: "0"}, state: s, tasks: new(taskGroup)}
	c.tasks.Close()
	return c
}

func TestOnlyMembersChangeUntilAllAreUpgraded(t *testing.T) {
	t.Parallel()
	expiry := func(op *wire.Expire) *wire.Command { return &wire.Command{Op: &wire.Command_Expire{Expire: op}} }
	commands := map[string]struct {
		cmd       *wire.Command
		isAllowed bool
	}{
		"an announcement": {newMemberCommand(newTestMember("a"), nil), true},
		"a removal":       {&wire.Command{Op: &wire.Command_Member{Member: &wire.Member{Id: "0", Removed: true}}}, true},
		"the log time":    {expiry(&wire.Expire{}), true},
		"an expiry":       {expiry(&wire.Expire{LinksBefore: 1}), false},
		"a drain":         {newStandingCommand(&wire.Standing{Id: "0", Draining: new(true)}), false},
		"a link":          {&wire.Command{Op: &wire.Command_Link{Link: &wire.Link{}}}, false},
		"a setting":       {&wire.Command{Op: &wire.Command_Settings{Settings: &wire.Settings{}}}, false},
	}

	for _, level := range []uint32{state.LevelNamedBy, MinLevel - 1, MinLevel} {
		c := newClosedCatalog(t, level, FeatureLevel)
		c.cfg.NoVote = true
		isUpgraded := level == MinLevel

		for name, row := range commands {
			err := c.checkFeatureLevel(row.cmd)
			if want := row.isAllowed || isUpgraded; (err == nil) != want || (err != nil && !errors.Is(err, oci.ErrUnavailable)) {
				t.Errorf("at level %d, %s gives %v; want it allowed: %t, or else ErrUnavailable", level, name, err, want)
			}
		}
		if update := c.pendingMemberConfigUpdate(); (update != nil) != isUpgraded {
			t.Errorf("at level %d the node's pending update is %v, want one only after the upgrade", level, update)
		}
	}
}

func TestAChangeCarriesItsAuditEntry(t *testing.T) {
	t.Parallel()
	c := newClosedCatalog(t, FeatureLevel)
	audited := WithAuditor(t.Context(), func(actor string, edits []Edit) (AuditEntry, func()) {
		return AuditEntry{Account: actor, Operation: edits[0].Key}, func() {}
	})

	change := &wire.Settings{Changes: []*wire.Setting{{Key: "key"}}}
	cmd := &wire.Command{Actor: "ann", Op: &wire.Command_Settings{Settings: change}}
	onCommit, err := c.attachAuditEntry(audited, cmd)
	if onCommit == nil || err != nil || cmd.Audit.GetAccount() != "ann" || cmd.Audit.GetOperation() != "key" {
		t.Errorf("the change has the entry %v, %v; want that of its auditor", cmd.Audit, err)
	}

	if err := c.AppendAuditEntry(t.Context(), AuditEntry{}); err == nil || c.auditFailures.Load() != 1 {
		t.Errorf("a closed catalog appends an entry with %v and %d failures, want one counted", err, c.auditFailures.Load())
	}
}

func TestAMemberUpdatesOnlyWhatDiffersFromItsRecord(t *testing.T) {
	t.Parallel()
	c := newClosedCatalog(t, FeatureLevel)
	for name, row := range map[string]struct {
		cfg  Config
		want *wire.Standing
	}{
		"nothing":    {Config{ID: "0"}, nil},
		"its vote":   {Config{ID: "0", NoVote: true}, &wire.Standing{Id: "0", NoVote: new(true)}},
		"its domain": {Config{ID: "0", Domain: "rack"}, &wire.Standing{Id: "0", Domain: new("rack")}},
		"no member":  {Config{ID: "stranger", NoVote: true}, nil},
	} {
		c.cfg = row.cfg
		if got := c.pendingMemberConfigUpdate(); !proto.Equal(got, row.want) {
			t.Errorf("%s: the update is %v, want %v", name, got, row.want)
		}
	}
}

func TestOnlyAnEditThatItsAuditorTakesIsAudited(t *testing.T) {
	t.Parallel()
	c := newClosedCatalog(t, FeatureLevel)
	with := func(onCommit func()) context.Context {
		return WithAuditor(t.Context(), func(string, []Edit) (AuditEntry, func()) { return AuditEntry{Operation: "edit"}, onCommit })
	}
	edit := &wire.Command_Settings{Settings: &wire.Settings{Changes: []*wire.Setting{{Key: "key"}}}}
	for name, row := range map[string]struct {
		ctx context.Context
		cmd *wire.Command
	}{
		"no auditor":  {t.Context(), &wire.Command{Op: edit}},
		"it declines": {with(nil), &wire.Command{Op: edit}},
		"no edit":     {with(func() {}), &wire.Command{Op: &wire.Command_Link{}}},
	} {
		if onCommit, err := c.attachAuditEntry(row.ctx, row.cmd); onCommit != nil || row.cmd.Audit != nil || err != nil {
			t.Errorf("%s: the command has the entry %v, %v; want none", name, row.cmd.Audit, err)
		}
	}
}

func TestARefusalNamesTheFirstMembersToUpgrade(t *testing.T) {
	t.Parallel()
	pulls := &wire.Command{Op: &wire.Command_Pulls{}}
	if err := newClosedCatalog(t).checkFeatureLevel(pulls); err != nil {
		t.Errorf("a node without members refuses a command with %v, want it left to the leader", err)
	}

	for _, older := range []int{maxNamedMembers, maxNamedMembers + 1} {
		var levels []uint32
		for range older {
			levels = append(levels, MinLevel-1)
		}

		// The last member, node-01, has the level.
		err := newClosedCatalog(t, append(levels, MinLevel)...).checkFeatureLevel(pulls)

		text := fmt.Sprint(err)
		isNamed := strings.Count(text, "node-") == maxNamedMembers && strings.Contains(text, "node-02") &&
			!strings.Contains(text, "node-01") && !strings.Contains(text, "node-12")
		if !errors.Is(err, oci.ErrUnavailable) || !isNamed {
			t.Errorf("with %d older members the check gives %v, want ErrUnavailable with the first %d of them", older, err, maxNamedMembers)
		}
	}
}

// isOpenHere reports whether this process has the file open. Without /proc, it reports false.
func isOpenHere(path string) bool {
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	return slices.ContainsFunc(descriptors, func(fd string) bool {
		target, _ := os.Readlink(fd)
		return target == path
	})
}

func TestAMeshTakesOnlyABackupWhoseRecordsItKnows(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		backup, mesh uint32
		want         error
	}{
		{1, 1, nil},
		{1, state.LevelHealing, oci.ErrDenied},
		{state.LevelHealing, FeatureLevel, nil},
		{FeatureLevel, FeatureLevel, nil},
		{FeatureLevel, FeatureLevel - 1, oci.ErrDenied},
	} {
		s := newClosedCatalog(t, row.backup).state
		dir := filepath.Join(t.TempDir(), "checkpoint")
		must(t, s.MakeCheckpoint(dir, 0))
		checkpoint, err := s.OpenCheckpoint(dir)
		must(t, err)
		stream, err := checkpoint.Stream()
		must(t, err)
		backup, err := io.ReadAll(stream)
		must(t, errors.Join(err, stream.Close(), checkpoint.Close()))

		file := backupFile{path: filepath.Join(t.TempDir(), "backup")}
		if err := file.writeAndVerify(bytes.NewReader(backup), row.mesh); !errors.Is(err, row.want) {
			t.Errorf("a backup of level %d in a mesh of level %d gives %v, want %v", row.backup, row.mesh, err, row.want)
		}
		if isOpenHere(file.path) {
			t.Errorf("the file of a backup of level %d is still open, want it closed so that a failed write shows", row.backup)
		}
		if err := file.writeAndVerify(bytes.NewReader(backup), row.mesh); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("a backup whose file cannot be created gives %v, want ErrUnavailable", err)
		}
		file.path += ".cut"
		if err := file.writeAndVerify(bytes.NewReader(backup[:len(backup)-1]), 1); err == nil {
			t.Errorf("a backup of level %d that is cut short is accepted, want an error", row.backup)
		}
	}
}

// A leader of an older version would take the number of copies for a change of the retention. The auditor is called just
// before a command is sent, so it shows which ones leave the node.
func TestAPolicyThatIsTooNewNeverLeavesItsNode(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newSmallMesh(t).addLevel("z", state.LevelHistory-1)
		var senders []string
		ctx := WithAuditor(t.Context(), func(actor string, _ []Edit) (AuditEntry, func()) {
			senders = append(senders, actor)
			return AuditEntry{}, nil
		})

		refusal := n.SetReplicas(ctx, "early", 2)
		n.level = FeatureLevel
		must(t, n.Join(ctx, n.member()))
		must(t, n.SetReplicas(ctx, "late", 2))

		if !errors.Is(refusal, oci.ErrUnsupported) || !slices.Equal(senders, []string{"late"}) {
			t.Errorf("before the upgrade the change gave %v, and %q have sent one; want ErrUnsupported, and only late", refusal, senders)
		}

		must(t, n.AppendAuditEntry(ctx, AuditEntry{Account: "ann", Operation: "login"}))
		if stats, err := n.AuditStats(); stats.Entries != 1 || stats.Failures != 0 || err != nil {
			t.Errorf("after the upgrade an entry gives the audit trail %+v, %v; want it stored", stats, err)
		}
	})
}

func TestPolicyIsAcceptedRightAfterTheLastUpgrade(t *testing.T) {
	script{voters: "b", nonVoters: "a", leader: "b", level: 1}.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		n.answer = func(string, *http.Request) (any, error) {
			applyMembers(t, n.state, newTestMember("a"), newTestMember("b"))
			return indexMessage{n.Applied()}, nil
		}
		if err := n.SetReplicas(t.Context(), "ann", 2); err != nil {
			t.Errorf("a node that has yet to hear of the upgrade gives %v, want the change accepted", err)
		}
	})
}

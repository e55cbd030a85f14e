package state

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// levelStory is a sequence of steps that is applied in a mesh of each feature level. The founder has index 1, and the
// first step has index 2 and the time minute(1). A mesh leaves out the steps that Needs keeps from it.
type levelStory struct {
	name     string
	from     uint32 // the level at which the mesh is founded, if the story upgrades it
	isSparse bool
	steps    []any // operations, commands, and the types below
}

// refusedStep is a step that a mesh of the newest level refuses. It must accept all others.
type refusedStep struct{ step any }

// memberStep adds or updates the member with this ID. Level 0 stands for the level under test.
type memberStep struct {
	id    string
	level uint32
}

// restoredRecord is a record that no command of the mesh has written.
type restoredRecord struct{ key, value []byte }

// commandAt returns the command of a step, in a log for the given level.
func commandAt(minutes int, level uint32, step any) *wire.Command {
	switch step := step.(type) {
	case refusedStep:
		return commandAt(minutes, level, step.step)
	case memberStep:
		m := joined(step.id, "n"+step.id, "k"+step.id)
		m.Zone = "z" + step.id
		m.Level = step.level
		if m.Level == 0 {
			m.Level = level
		}
		return command(minutes, m)
	case *wire.Command:
		cmd := command(minutes, nil)
		proto.Merge(cmd, step)
		return cmd
	}
	return command(minutes, step)
}

// logAt returns the log of the story at a level, and for each of its entries whether it is a refusedStep.
func (s levelStory) logAt(t *testing.T, level uint32) (log levelLog, isRefused []bool) {
	t.Helper()
	founder := founderOfLevel(level)
	founder.Cluster.AllowSparse = s.isSparse
	if s.from != 0 {
		founder.Level = s.from
	}

	log = levelLog{Story: s.name, Level: level}
	members := map[string]uint32{}
	for i, step := range append([]any{founder}, s.steps...) {
		if record, ok := step.(restoredRecord); ok {
			log.Entries = append(log.Entries, levelEntry{Key: record.key, Value: record.value})
			isRefused = append(isRefused, false)
			continue
		}

		cmd := commandAt(i, level, step)
		if cmd.Op == nil {
			t.Fatalf("%s: the function command does not know %T", s.name, step)
		}
		cmd.RequestId = fmt.Sprint("request-", i)
		cmd.Actor = fmt.Sprint("actor-", i)

		meshLevel := level
		for _, memberLevel := range members {
			meshLevel = min(meshLevel, memberLevel)
		}
		if Needs(cmd) > meshLevel {
			continue
		}
		_, isRefusedStep := step.(refusedStep)
		if m := cmd.GetMember(); m != nil && !m.Removed && !isRefusedStep {
			members[m.Id] = m.Level
		}

		encoded, err := proto.Marshal(cmd)
		must(t, err)
		log.Entries = append(log.Entries, levelEntry{Command: encoded})
		isRefused = append(isRefused, isRefusedStep)
	}
	return log, isRefused
}

func listLevelLogs(t *testing.T) (logs []levelLog) {
	t.Helper()
	for _, story := range listLevelStories() {
		for level := story.from + 1; level <= FeatureLevel; level++ {
			log, _ := story.logAt(t, level)
			logs = append(logs, log)
		}
	}
	return logs
}

func decodeLevelEntry(t *testing.T, e levelEntry) *wire.Command {
	t.Helper()
	cmd := new(wire.Command)
	must(t, proto.Unmarshal(e.Command, cmd))
	return cmd
}

// In a rolling upgrade, this version applies the same log as a released one. If one byte differs, the replicas have split.
func TestRulesGiveTheReleasedResultAtEachLevel(t *testing.T) {
	text, err := os.ReadFile("testdata/levels/released.txt")
	must(t, err)
	released := map[string]string{}
	for line := range strings.Lines(string(text)) {
		name, sum, _ := strings.Cut(strings.TrimSpace(line), ": ")
		released[name] = sum
	}

	r := newReplica(t)
	for _, log := range listLevelLogs(t) {
		name, got, _ := strings.Cut(replayLevelLog(t, r, log), ": ")
		want, isRecorded := released[name]
		delete(released, name)

		switch {
		case !isRecorded:
			t.Errorf("%s: no result is recorded; run testdata/levels/record.sh", name)
		case got != want:
			t.Fatalf("%s: the records have the checksum %s, want %s as in the released builds. A changed rule must wait "+
				"for a new feature level. If only the story has changed, run testdata/levels/record.sh", name, got, want)
		}
	}
	for name := range released {
		t.Errorf("%s: a result is recorded, but no story gives it", name)
	}
}

// A story whose steps are refused by accident would have a stable checksum, and test nothing.
func TestLevelStoriesAreRefusedOnlyWhereTheySaySo(t *testing.T) {
	r := newReplica(t)
	for _, story := range listLevelStories() {
		log, isRefused := story.logAt(t, FeatureLevel)
		r.wipe()
		for i, e := range log.Entries {
			if e.Command == nil {
				must(t, r.db.Set(e.Key, e.Value, nil))
				continue
			}

			cmd := decodeLevelEntry(t, e)
			if err := r.do(cmd)[0].Err; (err != nil) != isRefused[i] {
				t.Errorf("%s: applying %.300v gave %v; want a refusal: %t", story.name, cmd, err, isRefused[i])
			}
		}
	}
}

// Replicas cut the log into batches at different entries, so a new level must hold from the next entry of its batch.
func TestUpgradeTakesEffectWithinItsBatch(t *testing.T) {
	r := newReplica(t)
	for _, story := range listLevelStories() {
		if story.from == 0 {
			continue
		}
		log, _ := story.logAt(t, FeatureLevel)
		var batch []*wire.Command
		for _, e := range log.Entries {
			batch = append(batch, decodeLevelEntry(t, e))
		}

		replayLevelLog(t, r, log)
		want := r.sum()
		r.wipe()
		r.do(batch...)

		if got := r.sum(); got != want {
			t.Errorf("%s: one batch gave the state %s, want %s as entry by entry", story.name, got, want)
		}
	}
}

// A new operation or field fails here until a story uses it. The released builds then show whether Needs may let it pass.
func TestLevelStoriesUseEveryField(t *testing.T) {
	logs := listLevelLogs(t)
	isUsed := map[protoreflect.FullName]bool{}
	for _, log := range logs {
		for _, e := range log.Entries {
			markUsedFields(decodeLevelEntry(t, e).ProtoReflect(), isUsed)
		}
	}

	messages := new(wire.Command).ProtoReflect().Descriptor().ParentFile().Messages()
	for i := range messages.Len() {
		fields := messages.Get(i).Fields()
		for j := range fields.Len() {
			if name := fields.Get(j).FullName(); !isUsed[name] {
				t.Errorf("no story sets %s at any level; add one to listLevelStories", name)
			}
		}
	}

	// testdata/levels/record.sh passes the logs to the released builds.
	if path := os.Getenv("FLOTILLA_LEVEL_LOGS"); path != "" {
		encoded, err := json.Marshal(logs)
		must(t, err)
		must(t, os.WriteFile(path, encoded, 0o600))
	}
}

func markUsedFields(m protoreflect.Message, isUsed map[protoreflect.FullName]bool) {
	for field, value := range m.Range {
		isUsed[field.FullName()] = true
		switch {
		case field.Message() == nil || field.IsMap():
		case field.IsList():
			for i := range value.List().Len() {
				markUsedFields(value.List().Get(i).Message(), isUsed)
			}
		default:
			markUsedFields(value.Message(), isUsed)
		}
	}
}

// The stories do not reach these limits, because that takes too many entries.
func TestLimitsOfRulesAreTheReleasedOnes(t *testing.T) {
	const day = 24 * 3600e9
	for name, limit := range map[string]struct{ got, want int64 }{
		"maxEntrySize":          {maxEntrySize, 8 << 20},
		"maxReceipts":           {maxReceipts, 65_536},
		"minHistory":            {minHistory, 5_000},
		"maxHistory":            {maxHistory, 50_000},
		"historyTTL":            {historyTTL, 30 * day},
		"historyTrimBatch":      {historyTrimBatch, 64},
		"maxRecordedTags":       {maxRecordedTags, 1024},
		"maxForgottenTags":      {maxForgottenTags, 1000},
		"MaxDeletedAtOnce":      {MaxDeletedAtOnce, 10_000},
		"maxIndexesPerPull":     {maxIndexesPerPull, 100},
		"maxSiteChanges":        {maxSiteChanges, 4096},
		"maxSiteRecordSize":     {maxSiteRecordSize, 32 << 10},
		"maxSettings":           {maxSettings, 10_000},
		"maxSettingSize":        {maxSettingSize, 256 << 10},
		"maxSettingsTotalSize":  {maxSettingsTotalSize, 16 << 20},
		"maxSettingsChangeSize": {maxSettingsChangeSize, 4 << 20},
		"maxAuditLaneEntries":   {maxAuditLaneEntries, 10_000},
		"maxAuditLaneBytes":     {maxAuditLaneBytes, 32 << 20},
		"auditSharesPerLane":    {auditSharesPerLane, 10},
		"auditProtectionTTL":    {auditProtectionTTL, 365 * day},
		"MaxAuditDetailsSize":   {MaxAuditDetailsSize, 1 << 20},
	} {
		if limit.got != limit.want {
			t.Errorf("%s is %d, want the released %d; another limit must wait for a new feature level", name, limit.got, limit.want)
		}
	}
}

func TestLevelIsThatOfTheOldestMember(t *testing.T) {
	r := newReplica(t)
	removal := &wire.Member{Id: "2", Removed: true}
	for name, row := range map[string]struct {
		steps []any
		want  uint32
	}{
		"the first is the oldest": {[]any{memberStep{"2", 5}}, 1},
		"the last is the oldest":  {[]any{memberStep{"2", 3}, memberStep{"1", 5}}, 3},
		"the oldest was removed":  {[]any{memberStep{"2", 3}, memberStep{"1", 5}, removal}, 5},
	} {
		r.wipe()
		for _, step := range slices.Concat([]any{founderOfLevel(1), pushed("a", "x")}, row.steps) {
			r.must(commandAt(0, 0, step))
		}

		ofStream, err := StreamLevel(bytes.NewReader(r.stream()))
		if r.Level() != row.want || ofStream != row.want || err != nil {
			t.Errorf("%s: the state has level %d, and its stream %d, %v; want %d", name, r.Level(), ofStream, err, row.want)
		}
	}
}

// Each number is the level of the first release that understood the operation, or that field of it.
func TestWhatEachOperationNeeds(t *testing.T) {
	target := func(t *wire.TagTarget) *wire.Tags { return &wire.Tags{Targets: []*wire.TagTarget{{}, t}} }
	for want, ops := range map[uint32][]any{
		1: {&wire.Link{}, &wire.Unlink{}, &wire.Manifest{}, &wire.Untag{}, &wire.Unmanifest{}, &wire.Member{}},
		2: {&wire.Standing{}, &wire.Policy{}, &wire.Expire{}, &wire.Lost{}, &wire.Recover{}},
		3: {&wire.Settings{}, &wire.Manifest{ImmutableTags: []string{"v1"}}, &wire.Unmanifest{Tags: SumTags(nil)}},
		5: {&wire.Standing{NoVote: new(false)}, &wire.Amend{}},
		6: {&wire.Policy{Replicas: new(int64(2))}, &wire.Expire{Fence: 1}},
		7: {
			&wire.Standing{Domain: new("")}, &wire.Policy{SurviveZone: new(false)}, &wire.Policy{MainZone: new("")},
			&wire.Expire{Settings: &wire.SettingsMark{}}, &wire.Settings{Policies: []*wire.Policy{{}}}, &wire.Manifest{MovesFrom: sha("m")},
			target(&wire.TagTarget{}), &wire.Deletion{}, &wire.Sites{}, &wire.Promote{}, &wire.Cursor{},
		},
		8:  {target(&wire.TagTarget{Set: 1}), &wire.Pulls{}, &wire.Undelete{}, &wire.Forget{}},
		9:  {target(&wire.TagTarget{MovesFrom: sha("m")}), target(&wire.TagTarget{Stack: []byte{0}})},
		11: {&wire.BucketSave{}, &wire.BucketLoss{}},
		12: {&wire.BucketFaults{}},
	} {
		for _, op := range ops {
			if got := Needs(command(0, op)); got != want {
				t.Errorf("%T %v needs level %d, want %d", op, op, got, want)
			}
		}
	}
}

package document

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// keepForever is the value of keepUntagged that turns the retention off.
const keepForever = "forever"

// meshSection is the section "settings". Unlike the others it is not replaced as a whole: a document
// that names only the main zone must not reset the number of copies.
type meshSection struct{ catalog *metadata.Catalog }

// Export implements settings.Section.
func (s meshSection) Export(p *settings.Plan) (settings.Content, error) {
	stored, err := LoadHousekeeping(p)
	if err != nil {
		return settings.Content{}, err
	}
	isGoalDefault, err := s.catalog.IsGoalDefault()
	if err != nil {
		return settings.Content{}, err
	}
	current, err := addKeepReleases(stored.addTo(toMeshSettings(s.catalog.Cluster(), isGoalDefault)), p)
	if err != nil {
		return settings.Content{}, err
	}
	if current, err = addOpen(current, p); err != nil {
		return settings.Content{}, err
	}
	lines := describeMeshSettings(current)
	return settings.Content{Value: map[string]admin.MeshSettings{"settings": current}, Lines: lines, Revision: settings.RevisionOf(lines)}, nil
}

// NewDraft implements settings.Section.
func (s meshSection) NewDraft() settings.Draft {
	var given admin.MeshSettings
	return settings.Draft{
		Fields:       map[string]any{"settings": &given},
		KeepsOmitted: true,
		Stage: func(_ context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
			current := s.catalog.Cluster()
			wanted, err := overlayMeshSettings(current, given, src)
			if err != nil {
				return nil, err
			}
			isGoalDefault, err := s.catalog.IsGoalDefault()
			if err != nil {
				return nil, err
			}
			keepsDefaultGoal := isGoalDefault && given.Survive == ""
			housekeeping, err := s.stageHousekeeping(p, given, src)
			if err != nil {
				return nil, err
			}
			if err := s.stageKeepReleases(p, given, src); err != nil {
				return nil, err
			}
			if err := stageOpen(p, given, src); err != nil {
				return nil, err
			}
			staged, err := addKeepReleases(housekeeping.addTo(toMeshSettings(wanted, keepsDefaultGoal)), p)
			if err != nil {
				return nil, err
			}
			if staged, err = addOpen(staged, p); err != nil {
				return nil, err
			}
			return describeMeshSettings(staged), s.stageCluster(p, src, current, wanted, isGoalDefault)
		},
	}
}

// overlayMeshSettings returns c with the settings that the document gives.
func overlayMeshSettings(c metadata.Cluster, given admin.MeshSettings, src *settings.Source) (metadata.Cluster, error) {
	var problems []settings.Problem
	if src.Has("settings.copies") {
		c.Replicas = given.Copies
	}
	if goal := strings.ToLower(given.Survive); goal == admin.SurviveNode || goal == admin.SurviveZone {
		c.SurviveZone = goal == admin.SurviveZone
	} else if src.Has("settings.survive") {
		problems = append(problems, settings.Problem{Path: "settings.survive", Text: "must be node or zone"})
	}
	if src.Has("settings.mainZone") {
		c.MainZone = given.MainZone
	}
	if strings.EqualFold(given.KeepUntagged, keepForever) {
		c.UntaggedAfter = 0
	} else if d, err := settings.ParseDuration(given.KeepUntagged); err == nil && d >= 0 {
		c.UntaggedAfter = d
	} else if src.Has("settings.keepUntagged") {
		problems = append(problems, settings.Problem{Path: "settings.keepUntagged", Text: "must be forever, or a duration such as 30d"})
	}
	return c, src.Reject(problems...)
}

// checkMeshSettings validates the given settings as far as that is possible without knowing the mesh's state,
// and returns the first mistake.
func checkMeshSettings(given admin.MeshSettings, src *settings.Source, checks EntryChecks) error {
	const validCopies = 2 // stands for a number that the document omits
	c, err := overlayMeshSettings(metadata.Cluster{Replicas: validCopies}, given, src)
	if err != nil {
		return err
	}
	if _, err := (Housekeeping{}).overlay(given, src, checks.LinkAge); err != nil {
		return err
	}
	if c.MainZone != "" && checks.IsValidZone != nil && !checks.IsValidZone(c.MainZone) {
		return src.Reject(settings.Problem{Path: "settings.mainZone", Text: "is not a valid name of a zone"})
	}
	return cmp.Or(
		src.Locate("settings.copies", metadata.CheckReplicaCount(c.Replicas)),
		src.Locate("settings.keepUntagged", metadata.CheckRetention(c.UntaggedAfter, checks.LinkAge)),
		checkCopiesForZoneSurvival(c, src),
		checkKeepReleases(given, src),
	)
}

func checkCopiesForZoneSurvival(c metadata.Cluster, src *settings.Source) error {
	if c.SurviveZone && c.Replicas == 1 {
		return src.Locate("settings", oci.ErrDenied.Because("survive: zone needs at least 2 copies of each blob"))
	}
	return nil
}

// stageCluster stages a change of the cluster settings in which wanted differs from current. It adds and
// validates one field at a time, so that an error points to that field's line in the document.
func (s meshSection) stageCluster(p *settings.Plan, src *settings.Source, current, wanted metadata.Cluster, isGoalDefault bool) error {
	// Stating the goal ends the default, even with the value that is in effect. The default itself gives way to copies.
	isGoalStated := src.Has("settings.survive")
	changesGoal := isGoalStated && (isGoalDefault || current.SurviveZone != wanted.SurviveZone)
	if isGoalStated || !isGoalDefault {
		if err := checkCopiesForZoneSurvival(wanted, src); err != nil {
			return err
		}
	}

	var cc metadata.ClusterChange
	for _, field := range []struct {
		name      string
		isChanged bool
		add       func()
	}{
		{"survive", changesGoal && !wanted.SurviveZone, func() { cc.SurviveZone = &wanted.SurviveZone }},
		{"copies", current.Replicas != wanted.Replicas, func() { cc.Replicas = &wanted.Replicas }},
		{"survive", changesGoal && wanted.SurviveZone, func() { cc.SurviveZone = &wanted.SurviveZone }},
		{"mainZone", current.MainZone != wanted.MainZone, func() { cc.MainZone = &wanted.MainZone }},
		{"keepUntagged", current.UntaggedAfter != wanted.UntaggedAfter, func() { cc.UntaggedAfter = &wanted.UntaggedAfter }},
	} {
		if !field.isChanged {
			continue
		}
		field.add()
		if err := s.catalog.CheckClusterChange(cc); err != nil {
			return src.Locate("settings."+field.name, err)
		}
	}
	if cc == (metadata.ClusterChange{}) {
		return nil
	}
	if keep := wanted.UntaggedAfter; keep != 0 && (current.UntaggedAfter == 0 || keep < current.UntaggedAfter) {
		p.Warnf("images that have had no tag for %s will be deleted, unless they were pulled in that time, or are pinned", formatRetention(keep))
	}
	encoded, err := json.Marshal(cc)
	p.Stage(settings.Change{Key: clusterChangeKey, Value: encoded})
	return err
}

// toMeshSettings omits a default goal, so that applying an export does not state it.
func toMeshSettings(c metadata.Cluster, isGoalDefault bool) admin.MeshSettings {
	m := admin.MeshSettings{Copies: c.Replicas, Survive: admin.SurviveNode, MainZone: c.MainZone, KeepUntagged: formatRetention(c.UntaggedAfter)}
	switch {
	case isGoalDefault:
		m.Survive = ""
	case c.SurviveZone:
		m.Survive = admin.SurviveZone
	}
	return m
}

func formatRetention(d time.Duration) string {
	if d == 0 {
		return keepForever
	}
	return settings.FormatDuration(d)
}

func describeMeshSettings(m admin.MeshSettings) []string {
	lines := []string{fmt.Sprint("setting: copies ", m.Copies)}
	if m.Survive != "" {
		lines = append(lines, "setting: survive "+m.Survive)
	}
	lines = append(lines, "setting: keepUntagged "+m.KeepUntagged)
	if m.MainZone != "" {
		lines = append(lines, "setting: mainZone "+m.MainZone)
	}
	if m.Open {
		lines = append(lines, "setting: open true")
	}
	if m.KeepDeleted != "" {
		lines = append(lines, "setting: keepDeleted "+m.KeepDeleted)
	}
	if m.KeepReleases != 0 {
		lines = append(lines, fmt.Sprint("setting: keepReleases ", m.KeepReleases))
	}
	if m.IgnorePullsBy != nil {
		lines = append(lines, "setting: ignorePullsBy "+strings.Join(*m.IgnorePullsBy, ", "))
	}
	if m.MachineAccounts != nil {
		lines = append(lines, "setting: machineAccounts "+cmp.Or(strings.Join(*m.MachineAccounts, ", "), "none"))
	}
	return lines
}

// PlannedKeepUntagged returns the setting keepUntagged as it will be after the plan of a document.
func PlannedKeepUntagged(p *settings.Plan, catalog *metadata.Catalog) time.Duration {
	var cc metadata.ClusterChange
	if staged, err := p.List(clusterChangeKey); err == nil && len(staged) > 0 && json.Unmarshal(staged[0].Value, &cc) == nil && cc.UntaggedAfter != nil {
		return *cc.UntaggedAfter
	}
	return catalog.Cluster().UntaggedAfter
}

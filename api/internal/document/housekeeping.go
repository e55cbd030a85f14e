package document

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxKeepDeletedDays = 365
	maxListedAccounts  = 100
	maxAccountNameSize = 256
	housekeepingRowID  = "current"
	// defaultMachineAccount is the robot that the Helm chart gives to the machines.
	defaultMachineAccount = "machines"
)

// Housekeeping has the fields of the section "settings" that are not in the cluster record. The zero
// value is the default.
type Housekeeping struct {
	KeepDeleted   time.Duration `json:"keepDeleted,omitempty"`
	IgnorePullsBy []string      `json:"ignorePullsBy,omitempty"` // sorted
	// MachineAccounts is sorted. It is nil for the default, and empty for none.
	MachineAccounts []string `json:"machineAccounts,omitzero"`
}

func housekeepingTable() settings.Table[Housekeeping] {
	return settings.Table[Housekeeping]{Prefix: "housekeeping/", Noun: "settings of housekeeping", Max: 1}
}

// LoadHousekeeping returns the stored settings, or their defaults.
func LoadHousekeeping(from settings.Reader) (h Housekeeping, err error) {
	rows, err := housekeepingTable().Rows(from)
	if len(rows) > 0 {
		h = rows[0].Value
	}
	return h, err
}

// ListMachineAccounts returns the accounts that may report what machines run.
func (h Housekeeping) ListMachineAccounts() []string {
	if h.MachineAccounts == nil {
		return []string{defaultMachineAccount}
	}
	return h.MachineAccounts
}

// addTo returns m with those settings of h that do not have their default.
func (h Housekeeping) addTo(m admin.MeshSettings) admin.MeshSettings {
	if h.KeepDeleted != 0 {
		m.KeepDeleted = settings.FormatDuration(h.KeepDeleted)
	}
	if len(h.IgnorePullsBy) > 0 {
		m.IgnorePullsBy = &h.IgnorePullsBy
	}
	if h.MachineAccounts != nil {
		m.MachineAccounts = &h.MachineAccounts
	}
	return m
}

// overlay returns h with the settings that the document gives. linkAge is metadata.Timing.LinkAge, or 0 for its default.
func (h Housekeeping) overlay(given admin.MeshSettings, src *settings.Source, linkAge time.Duration) (Housekeeping, error) {
	var problems []settings.Problem
	if day := cmp.Or(linkAge, metadata.DefaultLinkAge); src.Has("settings.keepDeleted") {
		keep, err := settings.ParseDuration(given.KeepDeleted)
		if err != nil || keep < day || keep > maxKeepDeletedDays*24*time.Hour {
			text := fmt.Sprintf("must be a duration from %s to %dd; flotilla gc --deleted destroys deleted images at once", settings.FormatDuration(day), maxKeepDeletedDays)
			problems = append(problems, settings.Problem{Path: "settings.keepDeleted", Text: text})
		}
		h.KeepDeleted = keep
		if keep == day {
			h.KeepDeleted = 0
		}
	}
	if given.IgnorePullsBy != nil {
		h.IgnorePullsBy = slices.Compact(slices.Sorted(slices.Values(*given.IgnorePullsBy)))
		problems = append(problems, checkAccountList("settings.ignorePullsBy", h.IgnorePullsBy)...)
	}
	if given.MachineAccounts != nil {
		h.MachineAccounts = append([]string{}, slices.Compact(slices.Sorted(slices.Values(*given.MachineAccounts)))...)
		problems = append(problems, checkAccountList("settings.machineAccounts", h.MachineAccounts)...)
		if slices.Equal(h.MachineAccounts, []string{defaultMachineAccount}) {
			h.MachineAccounts = nil
		}
	}
	return h, src.Reject(problems...)
}

func checkAccountList(path string, names []string) []settings.Problem {
	isInvalid := func(name string) bool {
		return name == "" || len(name) > maxAccountNameSize || strings.ContainsFunc(name, func(c rune) bool { return c == '*' || !textfile.IsGraphic(c) })
	}
	if len(names) > maxListedAccounts || slices.ContainsFunc(names, isInvalid) {
		return []settings.Problem{{Path: path, Text: fmt.Sprintf("must be at most %d names of accounts, without patterns", maxListedAccounts)}}
	}
	return nil
}

// stageHousekeeping stages the Housekeeping of a document, and returns them as they will be.
func (s meshSection) stageHousekeeping(p *settings.Plan, given admin.MeshSettings, src *settings.Source) (wanted Housekeeping, _ error) {
	stored, err := LoadHousekeeping(p)
	if err != nil {
		return wanted, err
	}
	if wanted, err = stored.overlay(given, src, s.catalog.LinkAge()); err != nil {
		return wanted, err
	}
	switch {
	case wanted.KeepDeleted == stored.KeepDeleted && slices.Equal(wanted.IgnorePullsBy, stored.IgnorePullsBy) &&
		slices.Equal(wanted.ListMachineAccounts(), stored.ListMachineAccounts()):
		return wanted, nil
	case wanted.KeepDeleted < stored.KeepDeleted:
		p.Warnf("images that were deleted more than %s ago can no longer be restored", settings.FormatDuration(cmp.Or(wanted.KeepDeleted, s.catalog.LinkAge())))
	}
	return wanted, housekeepingTable().Put(p, housekeepingRowID, wanted)
}

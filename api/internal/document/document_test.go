package document

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestCheck(t *testing.T) {
	checks := EntryChecks{
		IsValidZone: func(zone string) bool { return zone == "east" },
		Pin: func(pin admin.Pin) error {
			if pin.Zone != "east" {
				return oci.ErrDenied.Because("no such zone")
			}
			return nil
		},
	}
	for _, tc := range []struct{ text, wantError string }{
		{"settings: {copies: 3, survive: zone, mainZone: east, keepUntagged: forever, keepDeleted: 7d}", ""},
		{"settings: {survive: zone}", ""},
		{"settings: {survive: zone, copies: 1}", "at least 2 copies"},
		{"settings: {survive: rack}", "must be node or zone"},
		{"settings: {mainZone: west}", "not a valid name of a zone"},
		{"settings: {keepUntagged: soon}", "must be forever, or a duration"},
		{"settings: {keepDeleted: 1h}", "must be a duration from"},
		{"settings: {keepDeleted: 366d}", "must be a duration from"},
		{"settings: {ignorePullsBy: ['scan*']}", "without patterns"},
		{"settings: {machineAccounts: ['']}", "without patterns"},
		{"settings: {keepReleases: 100}", ""},
		{"settings: {keepReleases: 101}", "must be from 1 to 100"},
		{"settings: {keepReleases: 0}", "must be from 1 to 100"},
		{"settings: {copys: 3}", "copys"},
		{"pins: [{zone: east}]", ""},
		{"pins: [{zone: east}, {zone: west}]", "pins[1]"},
	} {
		err := Check([]byte(tc.text), checks)
		if (err == nil) != (tc.wantError == "") || (err != nil && !strings.Contains(err.Error(), tc.wantError)) {
			t.Errorf("%s: error %v, want %q", tc.text, err, tc.wantError)
		}
	}
}

func parseMeshSettings(t *testing.T, text string) (given admin.MeshSettings, _ *settings.Source) {
	t.Helper()
	src, err := settings.Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	if err := src.Decode(map[string]any{"settings": &given}); err != nil {
		t.Fatal(err)
	}
	return given, src
}

func TestOmittedSettingsStay(t *testing.T) {
	stored := metadata.Cluster{Replicas: 3, SurviveZone: true, MainZone: "east", UntaggedAfter: 48 * time.Hour}
	given, src := parseMeshSettings(t, "settings: {mainZone: west}")
	want := stored
	want.MainZone = "west"
	if got, err := overlayMeshSettings(stored, given, src); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

// A default is stored as the zero value, so that a document that spells it out is no change.
func TestHousekeepingOverlay(t *testing.T) {
	const week = 7 * 24 * time.Hour
	stored := Housekeeping{KeepDeleted: week, MachineAccounts: []string{"agents"}}
	for text, want := range map[string]Housekeeping{
		"settings: {copies: 3}": stored,
		"settings: {keepDeleted: 1d, machineAccounts: [machines]}": {},
		"settings: {machineAccounts: []}":                          {KeepDeleted: week, MachineAccounts: []string{}},
		"settings: {keepDeleted: 1d, machineAccounts: [b, a, b]}":  {MachineAccounts: []string{"a", "b"}},
	} {
		given, src := parseMeshSettings(t, text)
		if got, err := stored.overlay(given, src, 0); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v; want %+v", text, got, err, want)
		}
	}
}

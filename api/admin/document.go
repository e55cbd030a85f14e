package admin

// UserEntry is an entry of the section "accounts" of the configuration document.
type UserEntry struct {
	Name     string   `json:"name" yaml:"name"`
	Admin    bool     `json:"admin,omitempty" yaml:"admin,omitempty"`
	Groups   []string `json:"groups,omitempty" yaml:"groups,flow,omitempty"`
	Password string   `json:"password,omitempty" yaml:"password,omitempty"` // empty keeps the stored password; never exported
}

// RobotEntry is an entry of the section "robots" of the configuration document.
type RobotEntry struct {
	Name   string   `json:"name" yaml:"name"`
	Admin  bool     `json:"admin,omitempty" yaml:"admin,omitempty"`
	Groups []string `json:"groups,omitempty" yaml:"groups,flow,omitempty"`
	// Expires is a date, which means 00:00 UTC, or a time in RFC 3339. Empty means never. It is not a
	// duration, because each run of the document would then change the robot.
	Expires string `json:"expires,omitempty" yaml:"expires,omitempty"`
	Secret  string `json:"secret,omitempty" yaml:"secret,omitempty"` // empty keeps the stored secret; never exported
}

// MaxKeepReleases is the greatest MeshSettings.KeepReleases.
const MaxKeepReleases = 100

// MeshSettings is the section "settings" of the configuration document. A setting that the document
// omits is unchanged.
type MeshSettings struct {
	Copies int `json:"copies" yaml:"copies"` // number of copies of each blob
	// Survive is SurviveNode or SurviveZone. An export omits the default, which depends on the zones.
	Survive      string `json:"survive,omitempty" yaml:"survive,omitempty"`
	MainZone     string `json:"mainZone" yaml:"mainZone"`         // zone that holds the leader; empty for none
	KeepUntagged string `json:"keepUntagged" yaml:"keepUntagged"` // retention of untagged manifests: a duration, or "forever"
	// Open lets every client pull, push and delete while the mesh has no accounts.
	Open bool `json:"open,omitempty" yaml:"open,omitempty"`
	// KeepDeleted, a duration, is how long the deletion of an image can be undone. An export omits the default.
	KeepDeleted string `json:"keepDeleted,omitempty" yaml:"keepDeleted,omitempty"`
	// KeepReleases limits the earlier good releases that stay for recalls. The default depends on the pin.
	KeepReleases int `json:"keepReleases,omitempty" yaml:"keepReleases,omitempty"`
	// IgnorePullsBy names accounts, such as a scanner's, whose pulls do not count as use. It is a pointer so that
	// MeshSettings can be compared.
	IgnorePullsBy *[]string `json:"ignorePullsBy,omitempty" yaml:"ignorePullsBy,omitempty,flow"`
	// MachineAccounts names the accounts that may report what machines run. The default is the account machines.
	MachineAccounts *[]string `json:"machineAccounts,omitempty" yaml:"machineAccounts,omitempty,flow"`
}

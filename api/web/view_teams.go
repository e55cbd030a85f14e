package web

import (
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Teams is the list of the teams that the client may see. With Frame.Admin it also lists the robots
// without a team.
type Teams struct {
	Frame
	RobotList
	Teams []admin.Team
}

// RobotList is a table of robots, with the form that adds one.
type RobotList struct {
	Robots    []admin.Account
	Path      string // of the page, to which its forms are posted
	Prefix    string // the start of the names of a team's robots
	MayChange bool   // the client gets the page's forms

	NewName, NewLifetime string // the input of a refused form
}

// Team is the page of one team.
type Team struct {
	Frame
	RobotList
	Team      admin.Team
	Rule      RuleForm
	Who, What string // the account and repository entered in the access check
	Answer    *Answer
}

// RuleForm holds the fields of the form that adds or edits a team's rule.
type RuleForm struct {
	Number            string // of the edited rule; empty for a new one
	Revision          string // of the team, when the form was first shown
	Who, Repositories string
	Allow             []string
}

// Actions returns the actions that a team's rule can allow.
func (RuleForm) Actions() []string { return []string{"pull", "list", "push", "delete"} }

// Allows reports whether the box of an action is ticked.
func (f RuleForm) Allows(action string) bool { return slices.Contains(f.Allow, action) }

// Robot is the page of one robot.
type Robot struct {
	Frame
	Robot     admin.Account
	Version   string // for the field "version" of single-use forms
	MayChange bool
	Plain     bool // the client uses plain HTTP to a remote host
}

func (Teams) templateName() string { return "teams" }
func (Team) templateName() string  { return "team" }
func (Robot) templateName() string { return "robot" }

// describeExpiryProblem returns "expired", "expires soon", or "" if the account needs no attention.
func describeExpiryProblem(account admin.Account) string {
	switch now := time.Now(); {
	case !account.Expires.IsZero() && !now.Before(account.Expires):
		return "expired"
	case account.Ending(now):
		return "expires soon"
	}
	return ""
}

// countAccountsNearExpiry returns how many of the accounts have just expired, or soon will.
func countAccountsNearExpiry(accounts []admin.Account) (n int) {
	for _, account := range accounts {
		if account.Ending(time.Now()) {
			n++
		}
	}
	return n
}

package api

import (
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// newRobotList returns the view of a team's robot list, whose rows the caller fills in. An empty team means
// the robots that belong to no team. If a submitted form was refused, its input is shown again.
func (s *server) newRobotList(r *http.Request, team string) web.RobotList {
	list := web.RobotList{
		Path: pathOfTeamPage(team), MayChange: s.managerFor(r).AllowTeam(auth.Admin, team) == nil,
		NewName: r.PostForm.Get("name"), NewLifetime: r.PostForm.Get("lifetime"),
	}
	if team != "" {
		list.Prefix = team + "+"
	}
	return list
}

// buildRobotView collects the data of GET /robots/NAME.
func (s *server) buildRobotView(r *http.Request) (web.View, error) {
	// The version is read first, so that a form never has a newer one than the page that it is on.
	version := s.Auth.AccountVersion(mux.Vars(r)["account"])
	robot, err := s.authorizeAndFindRobot(r, auth.Audit)
	if err != nil {
		return nil, err
	}
	view := web.Robot{
		Frame: s.newPageFrame(r, robot.Name), Robot: robot, Version: version,
		MayChange: s.managerFor(r).AllowTeam(auth.Admin, robot.Team) == nil, Plain: s.isRemotePlainHTTP(r),
	}
	view.Here = teamsPagePath
	return view, nil
}

// authorizeAndFindRobot returns the robot named in the URL path, if the client may perform act on the robot's
// team. A refusal does not reveal whether the robot exists.
func (s *server) authorizeAndFindRobot(r *http.Request, act auth.Action) (admin.Account, error) {
	manager := s.managerFor(r)
	name := mux.Vars(r)["account"]
	if err := manager.AllowTeam(act, auth.TeamOfRobot(name)); err != nil {
		return admin.Account{}, err
	}
	list, err := manager.Accounts()
	if err != nil {
		return admin.Account{}, err
	}
	i := slices.IndexFunc(list.Accounts, func(a admin.Account) bool { return a.Name == name && a.Kind == admin.RobotAccount })
	if i < 0 {
		return admin.Account{}, oci.ErrNotFound.Because("there is no robot %.80q", name)
	}
	return list.Accounts[i], nil
}

// readDurationField returns a duration from the submitted form, or 0 if the field is empty.
func readDurationField(r *http.Request, field string) (time.Duration, error) {
	text := r.PostForm.Get(field)
	if text == "" {
		return 0, nil
	}
	d, err := settings.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, oci.ErrUnsupported.Because("the field %s must be a duration such as 90d or 12h", field)
	}
	return d, nil
}

// readExpiryField converts the form's lifetime field to an expiry time, counted from now. expires is zero if
// the field is empty or "forever".
func readExpiryField(r *http.Request) (expires time.Time, isForever bool, err error) {
	if r.PostForm.Get("lifetime") == "forever" {
		return time.Time{}, true, nil
	}
	lifetime, err := readDurationField(r, "lifetime")
	if lifetime > 0 {
		expires = time.Now().Add(lifetime).Truncate(time.Second)
	}
	return expires, false, err
}

// handleAddRobotForm creates a robot, which belongs to a team if the URL path names one. Reloading the page
// does not create a second secret, because the robot's name is taken by then.
func (s *server) handleAddRobotForm(w http.ResponseWriter, r *http.Request) error {
	team := mux.Vars(r)["team"]
	name := strings.TrimSpace(r.PostForm.Get("name"))
	if team != "" {
		name = team + "+" + strings.TrimPrefix(name, team+"+")
	}
	requestStateFrom(r).subject = truncateForLog(name)
	if team != "" && auth.TeamOfRobot(name) != team {
		return oci.ErrUnsupported.Because("invalid robot name %.80q: use lower-case letters, digits, . _ and -, starting with a letter or digit, and at most 64 with the team's name", name)
	}
	expires, _, err := readExpiryField(r)
	if err != nil {
		return err
	}
	made, err := s.managerFor(r).Add(r.Context(), admin.NewAccount{Name: name, Kind: admin.RobotAccount, Expires: expires})
	if err != nil {
		return err
	}
	outcome := s.buildNewSecretPage(r, "The robot "+name+" was added", made)
	outcome.Message += " It may do only what the rules allow."
	if made.Account.Blocked {
		outcome.Warnings = append(outcome.Warnings, "Its name is blocked, so it cannot log in until an administrator of the mesh unblocks it.")
	}
	for _, rule := range made.Rules {
		outcome.Warnings = append(outcome.Warnings, "An existing rule applies to it: "+rule)
	}
	return s.writeOutcome(w, r, outcome)
}

// handleRotateRobotForm gives the robot in the path a new secret.
func (s *server) handleRotateRobotForm(w http.ResponseWriter, r *http.Request) (err error) {
	name := mux.Vars(r)["account"]
	in := admin.NewSecret{}
	if in.KeepOld, err = readDurationField(r, "keep"); err != nil {
		return err
	}
	if in.Expires, in.Forever, err = readExpiryField(r); err != nil {
		return err
	}
	made, err := s.managerFor(r).Rotate(contextOfSingleUseForm(r, name), name, in)
	if err != nil {
		return err
	}
	outcome := s.buildNewSecretPage(r, name+" has a new secret", made)
	if until := made.Account.OldSecretExpires; until.IsZero() {
		outcome.Message += " The old secret has stopped working."
	} else {
		outcome.Message += " The old secret works until " + web.FormatTime(until) + "."
		state := requestStateFrom(r)
		state.auditAttrs = append(state.auditAttrs, slog.Time("oldSecretExpires", until))
	}
	return s.writeOutcome(w, r, outcome)
}

// buildNewSecretPage returns the page that shows a robot's secret and its expiry.
func (s *server) buildNewSecretPage(r *http.Request, heading string, made admin.MadeAccount) web.Outcome {
	_, host := s.clientSchemeAndHost(r)
	outcome := web.Outcome{
		Heading: heading, Message: "It does not expire.", Secret: made.Secret, Warnings: warningsIfNotAllApplied(made.Everywhere),
		Commands: []string{formatDockerLogin(made.Account.Name, host)},
	}
	if !made.Account.Expires.IsZero() {
		outcome.Message = "It is valid until " + web.FormatTime(made.Account.Expires) + "."
	}
	return outcome
}

// handleRevokeOldSecretsForm revokes the old secrets that earlier rotations left valid for the robot named in
// the URL path.
func (s *server) handleRevokeOldSecretsForm(w http.ResponseWriter, r *http.Request) error {
	name := mux.Vars(r)["account"]
	done, err := s.managerFor(r).EndOldSecrets(contextOfSingleUseForm(r, name), name)
	if err != nil {
		return err
	}
	return s.writeOutcome(w, r, web.Outcome{Heading: "The old secret was revoked", Message: "Only the newest secret of " + name + " works now.", Warnings: warningsIfNotAllApplied(done.Everywhere)})
}

// handleRemoveRobotForm removes the robot in the path.
func (s *server) handleRemoveRobotForm(w http.ResponseWriter, r *http.Request) error {
	robot, err := s.authorizeAndFindRobot(r, auth.Admin) // Remove would also accept a user
	if err != nil {
		return err
	}
	if strings.TrimSpace(r.PostForm.Get("confirm")) != robot.Name {
		return oci.ErrUnsupported.Because("to remove the robot, type its name: %s", robot.Name)
	}
	done, err := s.managerFor(r).Remove(contextOfSingleUseForm(r, robot.Name), robot.Name, false)
	if err != nil {
		return err
	}
	outcome := web.Outcome{Heading: "The robot " + robot.Name + " was removed", Warnings: warningsIfNotAllApplied(done.Everywhere), Back: pathOfTeamPage(robot.Team)}
	for _, rule := range done.Rules {
		outcome.Warnings = append(outcome.Warnings, "A rule still names it, and will apply to a new robot of that name: "+rule)
	}
	return s.writeOutcome(w, r, outcome)
}

package setup

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// checkOrder refuses a file that would undo a change, unless the user forces it. It names what the file removes.
func (in *installation) checkOrder(isForced bool) error {
	removals := strings.Join(in.listRemovals(), ", ")
	problem := in.findOrderProblem(removals != "")
	if problem == "" || isForced {
		if removals != "" {
			in.warnf("the file removes %s", removals)
		}
		return nil
	}

	if removals != "" {
		problem += ", and would remove " + removals
	}
	written := in.previous.Written.Format(time.RFC3339)
	if in.file.isForSite() {
		return fmt.Errorf("%s: copy the file that was written at %s or later, or add --force", problem, written)
	}

	source := "the copy of the directory that wrote the installed file at " + written
	if in.previous.Changes > 0 {
		source += ", whose " + historyFile + " contains " + in.previous.fingerprint()
	}
	return fmt.Errorf("%s: make your change in %s; to install this file anyway, add --force", problem, source)
}

func (r installRecord) fingerprint() string { return fingerprint(r.MachineFile, r.Files) }

// findOrderProblem returns why the file does not follow the installed one, or "".
func (in *installation) findOrderProblem(hasRemovals bool) string {
	const older = "the file is older than the installed one"
	const otherCopy = "the file is from a copy of the directory that lacks the last installed change"
	isEarlier := in.file.Written.Before(in.previous.Written)
	l := in.file.lineage

	// Only the times can be compared if the file has no lineage, or one that begins after the installed file.
	if l == nil || !in.previous.Written.After(l.UnknownUntil) {
		switch {
		case isEarlier:
			return older
		case l == nil && in.previous.Changes > 0 && hasRemovals:
			return "the file is from an earlier version of flotilla init than the installed one"
		}
		return ""
	}

	installed := in.previous.fingerprint()
	isSame := installed == fingerprint(in.file, in.file.hashFiles())
	isCountedLater := len(l.Versions) > in.previous.Changes || (len(l.Versions) == in.previous.Changes && isSame)
	isDescendant := slices.Contains(l.Versions, installed) && isCountedLater

	// An earlier version of install records no count, so a file that has returned to an old content needs its time.
	switch {
	case isEarlier && (!isDescendant || in.previous.Changes == 0):
		return older
	case !isDescendant:
		return otherCopy
	}
	return ""
}

// listRemovals returns the nodes, the names and the authorities that the installed file has, and the new one lacks.
func (in *installation) listRemovals() (removals []string) {
	nodes := strings.Split(in.file.Settings["expect"], ",")
	for name := range strings.SplitSeq(in.previous.Settings["expect"], ",") {
		if name != "" && !slices.Contains(nodes, name) {
			removals = append(removals, "the node "+name)
		}
	}

	installed := in.readInstalledCertificates()
	oldChain := traceChain(installed)
	chain := traceChain(in.file.Files)
	if oldChain != nil && chain != nil {
		for _, name := range listNames(oldChain[0]) {
			if chain[0].VerifyHostname(name) != nil {
				removals = append(removals, "the certificate's name "+name)
			}
		}
	}

	oldAuthorities, _ := parseCertificates(AuthorityFile, installed[AuthorityFile])
	authorities, _ := parseCertificates(AuthorityFile, in.file.Files[AuthorityFile])
	for _, c := range oldAuthorities {
		if !slices.ContainsFunc(authorities, c.Equal) {
			removals = append(removals, fmt.Sprintf("the CA %.200q", cmp.Or(c.Subject.CommonName, c.Subject.String())))
		}
	}
	return removals
}

// warnOfNewAuthority names the way back for a user who has missed the warning of init.
func (in *installation) warnOfNewAuthority() {
	oldChain := traceChain(in.readInstalledCertificates())
	chain := traceChain(in.file.Files)
	if oldChain == nil || chain == nil || hasSameAuthority(oldChain, chain) {
		return
	}
	in.warnf("the certificate is from another CA than the installed one, so clients and sites that do not trust %.200q are cut off: "+
		`if flotilla edge trust set has not reached all sites, see "Changing the CA" in %s`, chain[len(chain)-1].Issuer, manualPage)
}

// readInstalledCertificates returns the certificate and the authority by name, if they are still those of the last installation.
func (in *installation) readInstalledCertificates() map[string]string {
	files := map[string]string{}
	for _, name := range []string{certificateFile, AuthorityFile} {
		// planFiles reports a file that cannot be read.
		text, _, _ := readIfExists(in.locate(name))
		if hashText(text) == in.previous.Files[name] {
			files[name] = text
		}
	}
	return files
}

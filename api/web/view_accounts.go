package web

import "github.com/flotilla-registry/flotilla/api/admin"

// Outcome is the response to a form whose result is shown only once.
type Outcome struct {
	Frame
	Heading  string
	Message  string
	Secret   string   // a new password or secret; empty if the form made none
	Commands []string // to copy; they must not contain the secret, which would end up in a shell's history
	Warnings []string
	Back     string // the page to continue with
	Plain    bool   // the client uses plain HTTP to a remote host
}

// OwnAccount is the page of the account that is logged in.
type OwnAccount struct {
	Frame
	Own         admin.Account
	SSO         *SSOAccount // nil unless the account is one of the identity provider
	Version     string      // for the field "version" of single-use forms
	HasPassword bool        // the account has a password that its user can change
	Plain       bool        // the client uses plain HTTP to a remote host
}

func (Outcome) templateName() string    { return "outcome" }
func (OwnAccount) templateName() string { return "account" }

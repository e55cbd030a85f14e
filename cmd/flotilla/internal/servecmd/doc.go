// Package servecmd has the commands serve and config validate, which turn flags, variables and a file
// into a node.Config.
//
//	serve.go                 serve, with every flag of a node
//	serve_help.go            the groups of flags in its help
//	serve_settings.go        settings from a YAML file, and unknown settings
//	serve_values.go          the forms that a setting's value may have
//	serve_process.go         signals, panics, Go's garbage collector and its memory limit
//	serve_systemd.go         readiness and status for systemd
//	config_validate.go       config validate
//	config_validate_unit.go  checks from the view of the systemd service
package servecmd

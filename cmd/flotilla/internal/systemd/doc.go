// Package systemd reports a service's state to systemd, and reads the unit that runs it.
//
//	notify.go  the protocol of sd_notify(3)
//	unit.go    the user, environment and writable paths of an installed unit
package systemd

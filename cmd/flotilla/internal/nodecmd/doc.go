// Package nodecmd has the commands that show and manage the nodes of a mesh, and the mesh for development.
//
//	dev.go            dev: several nodes in one process
//	dev_samples.go    dev --samples
//	dev_sites.go      dev --sites: the centre's account, and the enrolment of the sites
//	status.go         status
//	status_zones.go   the table of zones in status
//	status_bucket.go  the bucket in status and remove
//	mesh_settings.go  settings: those that all nodes share
//	switchover.go     settings set main-zone: waits for the votes to move
//	members.go        drain and remove
//	failover.go       failover
//	recover.go        recover
//	recover_rejoin.go recover --rejoin
package nodecmd

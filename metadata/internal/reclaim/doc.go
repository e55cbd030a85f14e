// Package reclaim lets the only voter of a mesh get its metadata back from the non-voters. No leader can send it,
// because no other member can be elected.
//
//	record.go  the proof, outside the metadata, that the node is the only voter, and of which members
//	voter.go   asks all members, and copies from the most advanced; begin here
//	member.go  a member's answers
//
// There is no second leader, because the record is deleted before another member is promoted. The members' word alone
// would not do: one that was cut off while the mesh grew still takes this node for the only voter.
//
// No index and term are used twice, because the record lists a member before it gets an entry, and the node continues
// beyond the log and the term of every listed member.
package reclaim

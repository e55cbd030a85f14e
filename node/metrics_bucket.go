package node

func (n *Node) collectBucketMetrics(out scrape) {
	m := n.bucket.Metrics()
	if m == nil {
		return
	}
	out.gauge("bucket_up", "1 if this node can read the bucket, no other mesh owns it, and no object is known to fail.", boolToFloat(m.IsUp))
	for kind, count := range map[string]int64{"marker": m.MarkerReads, "probe": m.Probes, "read": m.Reads} {
		out.count("bucket_requests_total", "Requests of this node to the bucket, without retries: for the marker, the last byte of a blob (probe), or a blob (read).", float64(count), label{"kind", kind})
	}
	out.count("bucket_read_bytes_total", "Bytes of blobs that this node has read from the bucket.", float64(m.ReadBytes))
	if !m.SavedAt.IsZero() {
		out.gauge("bucket_last_save_timestamp_seconds", "When the last complete save into the bucket began.", float64(m.SavedAt.Unix()))
	}
	if m.Usage != nil && n.isAssessingMesh() { // only that node renews its status for scrapes
		out.gauge("bucket_saved_bytes", "Bytes of the mesh's blobs that are saved in the bucket; exported by the leader.", float64(m.Usage.SavedBytes))
		out.gauge("bucket_only_bytes", "Bytes of the saved blobs that no disk has to keep; exported by the leader.", float64(m.Usage.OnlyBytes))
		out.gauge("bucket_unsaved_bytes", "Bytes of the mesh's blobs that the bucket lacks; exported by the leader.", float64(m.Usage.UnsavedBytes))
	}
}

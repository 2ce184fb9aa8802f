package drain

// DrainedOffset returns the drained offset of a stored record. All records of the log below it are at the centre
// or given up.
func DrainedOffset(stored []byte, log Log) (int64, error) {
	r, err := decodeRecord(stored)
	if err != nil {
		return 0, err
	}
	r.undoTenure(log)
	lowest := min(r.Live.reached(), r.endOf(log)) // an election may have replaced the records behind
	for _, f := range r.Older {
		lowest = min(lowest, f.reached())
	}
	return lowest, nil
}

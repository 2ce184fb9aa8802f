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

// Backlog returns the number of records below end that a stored record has neither drained nor given up. It returns an
// error if the record can't be decoded.
func Backlog(stored []byte, end int64) (int64, error) {
	r, err := decodeRecord(stored)
	if err != nil {
		return 0, err
	}
	n := max(0, end-r.Live.reached())
	for _, f := range r.Older {
		n += max(0, min(f.End, end)-f.reached())
	}
	return n, nil
}

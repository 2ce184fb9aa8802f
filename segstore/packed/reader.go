package packed

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"cistern/segstore/batch"
	"cistern/segstore/segment"
)

// ReadHeader reads the header of a file of the given size, falling back to the copy at the end of the file.
//
// If it finds no header, it returns the error from r if a failed read may be the reason, and [ErrDamaged]
// otherwise.
func ReadHeader(r io.ReaderAt, size int64) (Header, error) {
	if size < HeaderLen {
		return Header{}, fmt.Errorf("it is only %d bytes long: %w", size, ErrDamaged)
	}
	var firstErr error
	b := make([]byte, HeaderLen)
	for _, pos := range []int64{0, size - HeaderLen} {
		if err := readAt(r, b, pos); err != nil {
			firstErr = err
			continue
		}
		// A truncated file may end in a payload that looks like a header, but such a header would not state
		// this file size.
		h, err := parseHeader(b)
		if err == nil && (pos == 0 || h.Size() == size) {
			return h, nil
		}
		if firstErr == nil {
			firstErr = err
		}
	}
	return Header{}, firstErr
}

// readAt is like r.ReadAt but reports a file that is too short as damaged.
func readAt(r io.ReaderAt, b []byte, pos int64) error {
	n, err := r.ReadAt(b, pos)
	switch {
	case n == len(b):
		return nil
	case errors.Is(err, io.EOF):
		return fmt.Errorf("it ends before byte %d: %w", pos+int64(len(b)), ErrDamaged)
	}
	return err
}

// ReadIndex returns the file's blocks in offset order. It returns [ErrDamaged] or an error from r, in which
// case [Header.FindBlocks] may still be able to find the blocks.
func (h *Header) ReadIndex(r io.ReaderAt) ([]Block, error) {
	raw := make([]byte, h.Blocks*indexEntryLen)
	if err := readAt(r, raw, int64(h.IndexPos)); err != nil {
		return nil, fmt.Errorf("index: %w", err)
	}
	if h.checksum(raw) != h.IndexCRC {
		return nil, fmt.Errorf("index: checksum does not match: %w", ErrDamaged)
	}
	index := make([]Block, h.Blocks)
	if _, err := binary.Decode(raw, binary.BigEndian, index); err != nil {
		return nil, err
	}
	previous := h.beforeFirst()
	for _, b := range index {
		if !h.canFollow(&previous, &b) {
			return nil, fmt.Errorf("index: an entry has an impossible value: %w", ErrDamaged)
		}
		previous = b
	}
	return index, nil
}

// FindBlocks scans the whole file for intact blocks without using the index. If r fails for some pages, it
// returns the first such error along with the blocks that it found. Damaged blocks are skipped without an
// error.
func (h *Header) FindBlocks(r io.ReaderAt) (found []Block, firstErr error) {
	recordErr := func(err error) {
		if firstErr == nil && !errors.Is(err, ErrDamaged) {
			firstErr = err
		}
	}
	previous := h.beforeFirst()
	page := make([]byte, segment.PageSize+blockHeaderLen) // a block's header may extend into the next page
	for pos := previous.end(); pos < int64(h.IndexPos); {
		nextPage := segment.PageAlign(pos + 1)
		n, err := r.ReadAt(page[:nextPage-pos+blockHeaderLen], pos)
		if errors.Is(err, io.EOF) && n == 0 {
			break
		}
		if err != nil && !errors.Is(err, io.EOF) {
			recordErr(err)
		}
		i := bytes.Index(page[:n], []byte(blockMagic))
		if i < 0 || i+blockHeaderLen > n {
			pos = nextPage
			continue
		}
		pos += int64(i)
		var b Block
		_, err = binary.Decode(page[i+len(blockMagic):], binary.BigEndian, &b)
		if err != nil || int64(b.Pos) != pos || !h.canFollow(&previous, &b) {
			pos++
			continue
		}
		if _, err := h.readData(r, b); err != nil {
			recordErr(err)
			pos++
			continue
		}
		found = append(found, b)
		previous = b
		pos = b.end()
	}
	return found, firstErr
}

// ReadBlock returns the batches in a block that was obtained from ReadIndex or FindBlocks. The batches are
// whole and cover exactly the block's offsets. It returns [ErrDamaged] or an error from r.
func (h *Header) ReadBlock(r io.ReaderAt, c *Codec, b Block) ([]byte, error) {
	raw, err := h.readBatches(r, c, b)
	if err != nil {
		return nil, err
	}
	next := b.First
	for rest := raw; len(rest) > 0; {
		var header batch.Header
		if header, _, rest, err = batch.Cut(rest); err != nil || header.BaseOffset != next {
			return nil, fmt.Errorf("block has no batch at offset %d: %w", next, ErrDamaged)
		}
		next = header.NextOffset()
	}
	if next != b.Next {
		return nil, fmt.Errorf("block ends before offset %d instead of %d: %w", next, b.Next, ErrDamaged)
	}
	return raw, nil
}

func (h *Header) readBatches(r io.ReaderAt, c *Codec, b Block) ([]byte, error) {
	data, err := h.readData(r, b)
	if err != nil {
		return nil, err
	}
	if _, data, err = cutSpans(data, b); err != nil {
		return nil, err
	}
	raw, err := c.decompress(data, int(b.RawLen))
	if err != nil {
		return nil, fmt.Errorf("block can't be decompressed (%v): %w", err, ErrDamaged)
	}
	return raw, nil
}

// readData returns the spans and compressed batches of a block after verifying its checksum.
func (h *Header) readData(r io.ReaderAt, b Block) ([]byte, error) {
	buf := make([]byte, 4+b.Len)
	if err := readAt(r, buf, b.end()-int64(len(buf))); err != nil {
		return nil, err
	}
	data := buf[4:]
	if h.checksum(appendFixed(nil, &b), data) != binary.BigEndian.Uint32(buf) {
		return nil, fmt.Errorf("block: checksum does not match: %w", ErrDamaged)
	}
	return data, nil
}

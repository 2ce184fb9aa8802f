package nbd

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"sync"
)

// maxClients is the maximum number of concurrent clients. An emulator needs one connection.
const maxClients = 8

// Server serves a card to emulators.
type Server struct {
	card     *Card
	listener net.Listener

	mu      sync.Mutex
	clients map[net.Conn]bool
	closed  bool
	done    chan struct{}
	running sync.WaitGroup
	err     error // from the first client that violated the protocol
}

// Listen serves the card on a Unix socket.
func Listen(card *Card, socket string) (*Server, error) {
	l, err := net.Listen("unix", socket)
	if err != nil {
		return nil, fmt.Errorf("nbd: %w", err)
	}
	s := &Server{card: card, listener: l, clients: make(map[net.Conn]bool), done: make(chan struct{})}
	s.running.Go(s.accept)
	return s, nil
}

// Address returns the server's address in the format that the emulator expects for a disk.
func (s *Server) Address() string { return "nbd+unix:///?socket=" + s.listener.Addr().String() }

// Close closes the server and all connections. It returns an error if a client violated the protocol.
func (s *Server) Close() error {
	s.mu.Lock()
	if !s.closed {
		s.closed = true
		close(s.done)
		_ = s.listener.Close()
		for conn := range s.clients {
			_ = conn.Close()
		}
	}
	s.mu.Unlock()
	s.running.Wait()
	return s.err
}

func (s *Server) accept() {
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			return // closed
		}
		if !s.addClient(conn) {
			_ = conn.Close()
			continue
		}
		s.running.Go(func() {
			err := s.serve(conn)
			s.removeClient(conn, err)
		})
	}
}

// addClient registers a connection. It returns false if the server is closed or has too many clients.
func (s *Server) addClient(conn net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || len(s.clients) >= maxClients {
		return false
	}
	s.clients[conn] = true
	return true
}

// removeClient closes a connection. It records only protocol errors, because connections also break whenever
// an emulator is killed.
func (s *Server) removeClient(conn net.Conn, err error) {
	_ = conn.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.clients, conn)
	if errors.Is(err, ErrProtocol) && s.err == nil {
		s.err = fmt.Errorf("nbd: client error: %w", err)
	}
}

// serve handles a client's requests sequentially, so that a flush covers all earlier writes.
func (s *Server) serve(conn io.ReadWriter) error {
	in := bufio.NewReaderSize(conn, 64<<10)
	ready, err := s.negotiate(in, conn)
	if err != nil || !ready {
		return err
	}
	for {
		q, err := readRequest(in)
		if err != nil || q.command == commandDisconnect {
			return err
		}
		if err := s.handle(q, in, conn); err != nil {
			return err
		}
	}
}

// negotiate replies to the client's options. ready is false if the client ends the negotiation without
// choosing the export.
func (s *Server) negotiate(in io.Reader, out io.Writer) (ready bool, err error) {
	greeting := binary.BigEndian.AppendUint64(nil, magicServer)
	greeting = binary.BigEndian.AppendUint64(greeting, magicOption)
	greeting = binary.BigEndian.AppendUint16(greeting, flagFixedNewstyle|flagNoZeroes)
	if _, err := out.Write(greeting); err != nil {
		return false, err
	}
	var flags [4]byte
	if _, err := io.ReadFull(in, flags[:]); err != nil {
		return false, err
	}
	if f := binary.BigEndian.Uint32(flags[:]); f&^(flagFixedNewstyle|flagNoZeroes) != 0 {
		return false, fmt.Errorf("client flags %#x: %w", f, ErrProtocol)
	}
	for {
		o, err := readOption(in)
		if err != nil {
			return false, err
		}
		switch o.number {
		case optionExportName:
			_, err := out.Write(s.exportReply(binary.BigEndian.Uint32(flags[:])&flagNoZeroes == 0))
			return err == nil, err
		case optionGo, optionInfo:
			if err := s.writeInfo(out, o.number); err != nil {
				return false, err
			}
			if o.number == optionGo {
				return true, nil
			}
		case optionAbort:
			return false, writeOptionReply(out, o.number, replyAck, nil)
		default:
			if err := writeOptionReply(out, o.number, replyUnsupported, nil); err != nil {
				return false, err
			}
		}
	}
}

// exportReply returns the reply to the older option EXPORT_NAME, which ends the negotiation.
func (s *Server) exportReply(zeroes bool) []byte {
	b := binary.BigEndian.AppendUint64(nil, uint64(s.card.Size()))
	b = binary.BigEndian.AppendUint16(b, transmission)
	if zeroes {
		b = append(b, make([]byte, 124)...)
	}
	return b
}

// writeInfo replies to the GO and INFO options with the card's size and block sizes.
func (s *Server) writeInfo(out io.Writer, number uint32) error {
	info := binary.BigEndian.AppendUint16(nil, infoExport)
	info = binary.BigEndian.AppendUint64(info, uint64(s.card.Size()))
	info = binary.BigEndian.AppendUint16(info, transmission)
	sizes := binary.BigEndian.AppendUint16(nil, infoBlockSize)
	for _, n := range []uint32{sectorBytes, blockBytes, maxRequestBytes} { // minimum, preferred, maximum
		sizes = binary.BigEndian.AppendUint32(sizes, n)
	}
	return errors.Join(
		writeOptionReply(out, number, replyInfo, info),
		writeOptionReply(out, number, replyInfo, sizes),
		writeOptionReply(out, number, replyAck, nil))
}

// handle executes a request and writes the reply.
func (s *Server) handle(q request, in io.Reader, out io.Writer) error {
	if q.offset > math.MaxInt64 {
		return fmt.Errorf("request at %d: %w", q.offset, ErrProtocol)
	}
	var data []byte
	if q.command == commandRead || q.command == commandWrite {
		data = make([]byte, q.length)
	}
	code := uint32(0)
	var err error
	switch q.command {
	case commandRead:
		_, err = s.card.ReadAt(data, int64(q.offset))
	case commandWrite:
		if _, err := io.ReadFull(in, data); err != nil {
			return err
		}
		if q.flags&commandFUA != 0 {
			_, err = s.card.WriteThrough(data, int64(q.offset))
		} else {
			_, err = s.card.WriteAt(data, int64(q.offset))
		}
	case commandFlush:
		err = s.card.Sync()
	default:
		code = errorInvalid
	}
	switch {
	case errors.Is(err, ErrCut):
		<-s.done // a card without power sends no reply, not even an error
		return net.ErrClosed
	case errors.Is(err, ErrRange):
		code = errorInvalid
	case err != nil:
		code = errorIO
	}
	if code != 0 || q.command != commandRead {
		data = nil
	}
	return writeReply(out, q, code, data)
}

package main

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"time"
)

// loadInterval makes 50 new connections a second.
const loadInterval = 20 * time.Millisecond

// runLoad requests the URLs in turn, each time with a new lookup and connection. A line has the times of the request and its
// end in Unix nanoseconds, and the server's cluster or the error.
func runLoad(urls []string) {
	client := &http.Client{Timeout: attempts * queryTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	repeat(loadInterval, func(i int) (string, error) { return get(client, urls[i%len(urls)]) })
}

func repeat(interval time.Duration, request func(i int) (string, error)) {
	for i, tick := 0, time.Tick(interval); ; i++ {
		<-tick
		go func() {
			sent := time.Now()
			who, err := request(i)
			if err != nil {
				who = "error: " + err.Error()
			}
			fmt.Println(sent.UnixNano(), time.Now().UnixNano(), who)
		}()
	}
}

// sendDatagram prints the reply to a datagram.
func sendDatagram(address string) error {
	conn, err := net.Dial("udp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(queryTimeout))
	if _, err := conn.Write([]byte("?")); err != nil {
		return err
	}
	reply, err := bufio.NewReader(conn).ReadString('\n')
	fmt.Print(reply)
	return err
}

package main

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/isthmus-dns/isthmus/test/clusters/probe"
)

// loadInterval makes 50 new connections a second.
const loadInterval = 20 * time.Millisecond

// runLoad requests the URLs in turn, each time with a new lookup and connection. A line has the times of the request and its
// end in Unix nanoseconds, and the server's cluster or the error.
func runLoad(urls []string) {
	client := &http.Client{Timeout: attempts * queryTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	repeat(loadInterval, "", func(i int) (string, error) { return get(client, urls[i%len(urls)]) })
}

// runClients sends each URL ten requests a second on new connections, and ten on keep-alive ones. Each result begins with the
// URL's index and the kind of connection, as in "0/new west".
func runClients(urls []string) {
	const interval, timeout = time.Second / probe.ClientRate, 2 * time.Second
	for i, url := range urls {
		for _, kind := range []string{"new", "keep-alive"} {
			client := &http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: kind == "new"}}
			go repeat(interval, fmt.Sprintf("%d/%s ", i, kind), func(int) (string, error) { return get(client, url) })
		}
	}
	select {}
}

// repeat starts a request at each interval, and prints its result after a label.
func repeat(interval time.Duration, label string, request func(i int) (string, error)) {
	for i, tick := 0, time.Tick(interval); ; i++ {
		<-tick
		go func() {
			sent := time.Now()
			who, err := request(i)
			if err != nil {
				who = "error: " + err.Error()
			}
			fmt.Println(sent.UnixNano(), time.Now().UnixNano(), label+who)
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

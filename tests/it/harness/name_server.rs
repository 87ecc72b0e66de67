//! A DNS server for a test domain.

use domain::base::iana::Rcode;
use domain::base::{Message, MessageBuilder, Name, Rtype};
use domain::rdata::Srv;

/// Serves SRV records for one service of `quorate.example`, which point to `ports` on localhost. Runs until the process
/// exits, and returns its address.
pub fn name_server(service: &str, ports: Vec<u16>) -> String {
    name_server_with(Rcode::NXDOMAIN, service, ports)
}

/// Like `name_server`, but answers all queries for other records with the response code `unknown`.
pub fn name_server_with(unknown: Rcode, service: &str, ports: Vec<u16>) -> String {
    let service = format!("{service}.quorate.example");
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok((length, asker)) = socket.recv_from(&mut buffer) {
            let question = Message::from_slice(&buffer[..length]).unwrap();
            let query = question.sole_question().unwrap();
            let is_service = query.qtype() == Rtype::SRV && query.qname().to_string() == service;
            let code = if is_service { Rcode::NOERROR } else { unknown };
            let answer = MessageBuilder::new_vec();
            let mut answer = answer.start_answer(question, code).unwrap();
            for port in ports.iter().filter(|_| is_service) {
                let target: Name<Vec<u8>> = "localhost.".parse().unwrap();
                let service = Srv::new(0, 0, *port, target);
                answer.push((query.qname(), 60, service)).unwrap();
            }
            socket.send_to(&answer.finish(), asker).unwrap();
        }
    });
    address
}

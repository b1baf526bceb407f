// Java's HTTP client with default settings, which offers HTTP/2 without TLS in the first request.
//
//     java Http2Offer.java URL_TO_PUT URL_TO_GET

import module java.net.http;

void main(String[] urls) throws Exception {
    byte[] body = new byte[3 << 20];
    new Random(1).nextBytes(body);
    for (int round = 0; round < 2; round++) { // a new client offers again; its second request reuses the connection
        HttpClient client = HttpClient.newHttpClient();
        var put = HttpRequest.newBuilder(URI.create(urls[0])).PUT(HttpRequest.BodyPublishers.ofByteArray(body)).build();
        var get = HttpRequest.newBuilder(URI.create(urls[1])).build();
        expect(200, client.send(put, HttpResponse.BodyHandlers.ofString()));
        HttpResponse<byte[]> got = client.send(get, HttpResponse.BodyHandlers.ofByteArray());
        expect(200, got);
        if (!Arrays.equals(body, got.body())) throw new AssertionError("other bytes came back");
    }
    IO.println("ok");
}

void expect(int status, HttpResponse<?> answer) {
    if (answer.statusCode() != status) throw new AssertionError(answer + " " + answer.body());
    if (answer.version() != HttpClient.Version.HTTP_1_1) throw new AssertionError(answer.version());
}

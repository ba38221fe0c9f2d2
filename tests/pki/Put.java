import module java.net.http;

/** Posts a body to a URL with the default TLS settings, and prints the response. */
void main(String[] arguments) throws Exception {
    var request = HttpRequest.newBuilder(URI.create(arguments[0])).POST(HttpRequest.BodyPublishers.ofString(arguments[1]));
    IO.println(HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.ofString()).body());
}

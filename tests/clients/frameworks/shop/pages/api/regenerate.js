export default async function regenerate(request, response) {
  await response.revalidate(JSON.parse(request.body).path);
  response.status(204).end();
}

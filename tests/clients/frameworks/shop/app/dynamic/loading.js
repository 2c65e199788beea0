export default function Loading() {
  return "loading";
}

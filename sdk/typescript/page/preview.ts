// The size and the preview of a picture that is about to be sent.
import type { NewPicture } from "@concordat/client"

export const PICTURE_TYPES = ["image/png", "image/jpeg", "image/gif", "image/webp"]
const PREVIEW_PIXELS = 40

/** `undefined` if the file is no picture. */
export async function describe(file: File): Promise<NewPicture | undefined> {
  const image = PICTURE_TYPES.includes(file.type) && (await createImageBitmap(file).catch(() => undefined))
  if (!image) return undefined
  const { width, height } = image
  const scale = PREVIEW_PIXELS / Math.max(width, height)
  const canvas = new OffscreenCanvas(Math.ceil(width * scale), Math.ceil(height * scale))
  canvas.getContext("2d")?.drawImage(image, 0, 0, canvas.width, canvas.height)
  image.close()
  return { width, height, preview: await canvas.convertToBlob({ type: "image/jpeg", quality: 0.6 }) }
}
